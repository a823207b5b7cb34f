"""Machines with a GPU that tests may use but cannot change: a real one, and a stand-in."""
