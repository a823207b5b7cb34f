"""Jobs go to the node where they are best off: chosen, offered, given and taken."""
