"""Released modules that the agent no longer uses. Reached only through `cluster._aliases`."""
