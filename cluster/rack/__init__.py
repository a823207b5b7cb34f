"""Rack-level logic without I/O: node state, power budgets and job migration."""
