"""Options, look-ups and formatting that several commands use."""
