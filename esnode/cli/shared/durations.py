"""Reads an option that is a duration."""

from esnode.base.inputs.errors import BadValue
from esnode.base.inputs.quantities import parse_seconds
from esnode.cli.shared.context import EXIT_USAGE, fail


def seconds_of(option: str, text: str) -> float:
    """Parse a duration, or exit with a usage error. A bare number means seconds."""
    try:
        return parse_seconds(text, bare_unit="s")
    except BadValue as error:
        fail(f"{option}: {text!r} {error}", code=EXIT_USAGE)
