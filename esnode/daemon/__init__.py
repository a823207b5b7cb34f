"""Builds the agent from its configuration and runs its controllers."""
