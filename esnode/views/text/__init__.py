"""Value formatting and table layout, shared by the CLI and the console."""
