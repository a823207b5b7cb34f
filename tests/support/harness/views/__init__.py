"""Reads what people see: terminals, pages, messages and the manual."""
