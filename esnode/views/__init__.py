"""Shows documents to people: shared text, the console and the web view."""
