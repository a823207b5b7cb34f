"""Step 1: what the devices, the node and the rack draw, and whether limits hold."""
