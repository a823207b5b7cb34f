"""Compatibility names for the YAML parser in `esnode.inputs.documents`."""

from esnode.inputs.errors import BadDocument


class BadYaml(BadDocument):
    """The text is not valid YAML."""
