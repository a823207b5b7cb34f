"""Recognizes equal data whose dictionaries were filled in another order.

A fast tokenizer returns its vocabulary in another order at every call. The hash in a resume record
follows that order, and must stay as it is: every released hook compares those hashes, also after a
rollback or a migration to an older node. So a value whose hash depends on an order gets a second
hash, with sorted keys. A record stores both, and two values are equal if either hash is.
"""

from __future__ import annotations

sorted_hashes: dict[str, str] = {}
"""The hash with sorted keys, by the plain hash, for this process and the records it has read."""


def canonical(found: str | None) -> str | None:
    """Return the form of a hash in which to compare it."""
    return None if found is None else sorted_hashes.get(found, found)
