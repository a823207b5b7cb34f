"""Parse, classify, deduplicate and count GPU and kernel events. No I/O or clock access."""
