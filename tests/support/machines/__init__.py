"""Recorded and generated machines, and the checks that their owner would make."""
