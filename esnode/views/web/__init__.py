"""The read-only web view at `/`. An agent imports this package when a browser first opens it."""
