"""The agent process: assembles the controllers from the configuration, and serves HTTP."""
