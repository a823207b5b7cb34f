"""Names as users type them.

`cluster.base.ids` defines the canonical, lower-case form that certificates and gossip must use.
User input is folded to that form first.
"""

from collections.abc import Callable

from cluster.base.errors import Malformed
from esnode.base.inputs.errors import BadValue
from esnode.base.inputs.scalars import scalar_text


def fold_name(text: str) -> str:
    """Trim and lower-case a name. Non-ASCII text is not folded, so validation still rejects it."""
    name = text.strip()
    return name.lower() if name.isascii() else name


def fold_currency(text: str) -> str:
    """Fold ``rack:NAME``. Other power domains are free text and keep their case."""
    return fold_name(text) if fold_name(text).startswith("rack:") else text


def parse_name(value: object, validate: Callable[[str], str]) -> str:
    """Fold a name and check it with a parser from `cluster.base.ids`, such as `parse_rack`."""
    text = None if isinstance(value, bool) else scalar_text(value)
    if text is None:
        raise BadValue("is not a name")
    try:
        return validate(fold_name(text))
    except Malformed as error:
        raise BadValue(f"is invalid: {error}") from None
