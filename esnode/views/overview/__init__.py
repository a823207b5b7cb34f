"""The node overview: read from the machine itself, so it works while the agent is down."""
