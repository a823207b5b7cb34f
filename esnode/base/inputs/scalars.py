"""Scalars that remember their spelling: ``1.000`` and ``3.10`` say more than 1.0 and 3.1."""

import datetime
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


def as_json_value(value: object) -> object:
    """Return a document's value with each decimal, date and time replaced by its text.

    JSON has no dates or infinities, and a plain float would lose its spelling.
    """
    match value:
        case dict():
            return {key: as_json_value(item) for key, item in value.items()}
        case list():
            return list(map(as_json_value, value))
        case WrittenFloat() | datetime.date() | datetime.time():
            return str(value)
        case _:
            return value
