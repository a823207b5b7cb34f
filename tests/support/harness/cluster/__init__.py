"""Nodes that gossip, and the networks between them."""
