"""Step 2: the node's demand on its rack, and the split of its cap over its devices. No I/O."""
