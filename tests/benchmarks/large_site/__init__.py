"""One real agent among thousands of stand-in members."""
