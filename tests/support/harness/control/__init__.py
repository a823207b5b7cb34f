"""Automatic actions, and the analysis of what happened."""
