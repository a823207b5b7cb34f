"""Validates and previews operator commands for rack power. No I/O.

The preview and the signed record come from the same calculation.
"""
