"""Reads windows of raw samples from Prometheus, spread over the time that has data."""
