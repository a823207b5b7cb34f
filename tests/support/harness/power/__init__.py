"""Racks under a budget, and the parts of their power control."""
