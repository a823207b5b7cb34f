"""`esnode job submit`."""
