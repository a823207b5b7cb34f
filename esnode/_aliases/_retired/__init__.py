"""Code that only released names keep alive. The tables in `esnode._aliases` lead here."""
