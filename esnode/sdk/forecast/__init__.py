"""Reads the agents' demand, and predicts what a budget costs."""
