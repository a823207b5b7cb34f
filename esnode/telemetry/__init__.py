"""Collects readings and hardware events, and derives a snapshot of the node."""
