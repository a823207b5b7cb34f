"""Mutation testing of the modules that keep the four promises: `python -m tests.mutation`."""
