"""Parsers for user input, shared by flags, environment variables, files and HTTP bodies.

`quantities` and `names` parse single values, `documents` parses TOML, YAML and JSON, and `files`
is the only module that does I/O. Accepted spellings and limits: docs/input.md.
"""
