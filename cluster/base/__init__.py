"""Identifiers, errors, encoding, signatures and durable files."""
