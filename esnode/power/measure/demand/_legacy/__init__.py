"""Released demand models that the agent no longer uses."""
