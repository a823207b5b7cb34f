"""The per-job supervisor, a standalone program that is run by path."""
