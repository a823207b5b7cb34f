"""Checkpoint manifests, transfer between nodes, and restore."""
