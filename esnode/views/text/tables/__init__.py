"""Tables: their columns, filters, sorting and fit to the terminal."""
