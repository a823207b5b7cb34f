"""Generates sites from vendors' data, and checks esnode's plans against phasor calculations."""
