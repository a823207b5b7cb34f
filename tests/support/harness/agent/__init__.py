"""Starts agents, as processes or inside the test."""
