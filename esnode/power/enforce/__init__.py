"""Step 3: writes the planned limits to the hardware, and confirms them."""
