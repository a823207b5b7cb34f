"""Clocks, logs, state files and parsers of input."""
