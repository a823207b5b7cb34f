"""Measures the speed of a checkpoint transfer against programs that copy files."""
