"""Immutable data types returned by collectors, in base units."""
