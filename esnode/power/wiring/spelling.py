"""Reads the names, keys and lists that several of the wiring's keys share."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from cluster.base.errors import Malformed
from cluster.base.ids import NODE_NAME_CHARACTERS_MAX
from cluster.power.ledger.commands import SLOTS_MAX
from esnode.base.inputs.errors import BadValue, shortened
from esnode.base.inputs.names import fold_name
from esnode.base.inputs.ranges import expand_names
from esnode.base.inputs.scalars import scalar_text

_LINE = r"(l[123]|[abcxyz])"
_PHASE = re.compile(rf"{_LINE}(?:[-/_ ]?(?:n|{_LINE}))?")
"""One line, a line and neutral, or two lines: ``l1``, ``a-n``, ``l1-l2`` or ``xy``."""
_LINE_NUMBERS = {"l1": 1, "l2": 2, "l3": 3, "a": 1, "b": 2, "c": 3, "x": 1, "y": 2, "z": 3}
_PAIRS = {(1, 2): "l1-l2", (2, 3): "l2-l3", (1, 3): "l3-l1"}


@contextmanager
def errors_prefixed(label: str) -> Iterator[None]:
    """Prefix a `BadValue` from the block with this label."""
    try:
        yield
    except BadValue as error:
        raise BadValue(f"{label}: {error}") from None


def normalize_keys(
    table: Mapping[object, object], keys: tuple[str, ...], what: str
) -> dict[str, object]:
    """Normalize a table's keys, and refuse unknown or repeated ones."""
    values: dict[str, object] = {}
    for written, value in table.items():
        key = fold_name(str(written)).replace("-", "_")
        if key not in keys:
            raise BadValue(
                f"{what} has the unknown key {shortened(str(written))!r}; use {', '.join(keys)}"
            )
        if key in values:
            raise BadValue(f"{what} sets {key} twice; remove {shortened(str(written))}")
        values[key] = value
    return values


def phase_name(written: object) -> str:
    """Return the standard name of a phase (``l1``) or of a pair of phases (``l1-l2``)."""
    match = _PHASE.fullmatch(fold_name(str(written)))
    if match is not None:
        first, second = match.groups()
        if second is None:
            return f"l{_LINE_NUMBERS[first]}"
        low, high = sorted((_LINE_NUMBERS[first], _LINE_NUMBERS[second]))
        if low != high:
            return _PAIRS[low, high]
    raise BadValue(
        f"{shortened(str(written))!r} is not a phase; use L1, L2 and L3, or L1-L2, L2-L3 and "
        "L3-L1 for loads between two lines"
    )


def short_name(noun: str, written: object, characters_max: int) -> str:
    """Read the name of a feed, PDU or bank, which becomes a part of a domain's ID."""
    name = fold_name(str(written))
    if not re.fullmatch(rf"[a-z0-9-]{{1,{characters_max}}}", name):
        raise BadValue(
            f"{shortened(str(written))!r} cannot name a {noun}; use up to {characters_max} "
            "letters, digits and hyphens"
        )
    return name


def read_words(value: object, example: str) -> list[str]:
    """Read a list, or a text whose items are separated by commas or spaces."""
    items = value if isinstance(value, list) else [value]
    texts = [None if isinstance(item, bool) else scalar_text(item) for item in items]
    words = " ".join(filter(None, texts)).replace(",", " ").split()
    if None in texts or not words:
        raise BadValue(f"must be a list, such as {example}")
    return [fold_name(word) for word in words]


def read_loads(value: object) -> list[str]:
    """Expand a name, a range or a list of them into names in lower case, in their order."""
    items = [value] if isinstance(value, str) else value

    # None marks a value that is not a list, or an item that is not a scalar.
    texts = [scalar_text(item) for item in items] if isinstance(items, list) else [None]
    if None in texts:
        raise BadValue('needs a list of its nodes, such as ["n1", "n2"] or "gpu-[01-04]"')
    try:
        folded = [name.strip().casefold() for name in expand_names(filter(None, texts))]
    except Malformed as error:
        raise BadValue(str(error)) from None
    names = list(dict.fromkeys(filter(None, folded)))
    if len(names) > SLOTS_MAX:
        raise BadValue(f"lists {len(names):,} loads; the limit is {SLOTS_MAX}")
    for name in names:
        if len(name.encode()) > NODE_NAME_CHARACTERS_MAX or not name.isprintable():
            raise BadValue(f"{shortened(name)!r} is not the name of a node or a static load")
    return names
