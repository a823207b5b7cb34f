"""Clocks, logging, signals and the state directory."""
