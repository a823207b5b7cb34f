"""Runs training programs, with and without the hook."""
