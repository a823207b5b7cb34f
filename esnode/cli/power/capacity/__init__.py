"""`esnode power capacity`."""
