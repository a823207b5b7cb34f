"""Scalars that remember their spelling: ``1.000`` and ``3.10`` say more than 1.0 and 3.1."""

from typing import Self


class WrittenFloat(float):
    """A float from a document; `str` returns its source text."""

    text: str

    def __new__(cls, text: str) -> Self:
        """Parse `text` as `float` does."""
        number = super().__new__(cls, text)
        number.text = text
        return number

    def __str__(self) -> str:
        return self.text


def scalar_text(value: object) -> str | None:
    """Return a string, number or boolean as it was written; None for any other value."""
    if isinstance(value, bool):
        return "true" if value else "false"
    try:
        return str(value) if isinstance(value, str | int | float) else None
    except ValueError:  # an integer beyond Python's digit limit
        return None
