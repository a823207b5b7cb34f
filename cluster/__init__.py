"""Peer-to-peer protocols: I/O-free state machines and their transports. Never imports `esnode`."""
