"""I/O-free guardrails for all automatic actions."""
