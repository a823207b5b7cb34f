"""Long computations as generators that yield wherever other tasks may run.

Encoding a large response in one go would stall the agent's event loop. A function that returns
`Steps[R]` is a generator whose return value is `R`; its caller may let other tasks run at each
`yield`.

A thread would not do: it holds the interpreter lock for 5 ms after each system call of the loop.
"""

import json
from collections.abc import Callable, Generator, Iterable
from typing import cast

type Steps[R] = Generator[None, None, R]
_ITEMS_PER_STEP = 64
_encode = json.JSONEncoder(separators=(",", ":"), allow_nan=False).encode


def at_once[R](steps: Steps[R]) -> R:
    """Run the steps without a pause."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return cast("R", end.value)


def mapped[T, R](function: Callable[[T], R], items: Iterable[T]) -> Steps[list[R]]:
    """Apply a cheap function to each item."""
    results = []
    for item in items:
        results.append(function(item))
        if len(results) % _ITEMS_PER_STEP == 0:
            yield
    return results


def json_pieces(value: object) -> Steps[list[bytes]]:
    """Encode a long list, or a document that holds some, as pieces that join to compact JSON."""
    pieces = []
    if isinstance(value, dict) and value:
        for position, (key, item) in enumerate(value.items()):
            opening = "," if position else "{"
            pieces.append(f"{opening}{_encode(key)}:".encode())
            # Only lists are split. Any other value is encoded in one piece.
            if isinstance(item, list):
                pieces += yield from json_pieces(item)
            else:
                pieces.append(_encode(item).encode())
        return [*pieces, b"}"]
    if isinstance(value, list) and value:
        for start in range(0, len(value), _ITEMS_PER_STEP):
            opening = "," if start else "["
            without_brackets = _encode(value[start : start + _ITEMS_PER_STEP])[1:-1]
            pieces.append(f"{opening}{without_brackets}".encode())
            yield
        return [*pieces, b"]"]
    return [_encode(value).encode()]
