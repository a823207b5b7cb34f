"""Compatibility names for the YAML parser in `esnode.inputs.documents`."""

from esnode.inputs.documents import decode_text, parse_yaml
from esnode.inputs.errors import BadDocument


class BadYaml(BadDocument):
    """The text is not valid YAML."""


def read_yaml(text: str | bytes) -> object:
    """Parse YAML or JSON. Raises `BadYaml`."""
    try:
        return parse_yaml(decode_text(text))
    except BadDocument as error:
        raise BadYaml(str(error)) from None
