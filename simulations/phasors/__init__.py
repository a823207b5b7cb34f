"""The true currents of a simulated site, as sums of phasors.

This package checks esnode's electrical model, so it imports nothing from `esnode` or `cluster`.
"""
