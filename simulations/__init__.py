"""Deterministic simulation of the protocol cores. Production code must not import this."""
