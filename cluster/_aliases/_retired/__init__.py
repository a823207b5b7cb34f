"""Code that only released names keep alive. The tables in `cluster._aliases` lead here."""
