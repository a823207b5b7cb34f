"""Step 2: what the node asks of its rack, and how its cap is split over its devices. No I/O."""
