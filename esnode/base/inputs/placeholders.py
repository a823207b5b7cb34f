"""Fills the arguments of suggested commands."""

from collections.abc import Sequence


def only_name(names: Sequence[str], placeholder: str) -> str:
    """Return the name if there is just one. Otherwise the operator must choose."""
    return names[0] if len(names) == 1 else placeholder
