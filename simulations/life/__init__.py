"""The life of a cluster: whole agents and the real commands, on a simulated operating system."""
