"""Collects readings and hardware events into a snapshot of the node, and renders metrics."""
