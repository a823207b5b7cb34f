"""Temporary limits, their rehearsals, and freezes."""
