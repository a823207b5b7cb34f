"""Splits a sync response into pages, so that the size of a cluster cannot stop a join.

The caller repeats its request with the offset that ends the previous page. Records that arrive
meanwhile shift the response: a repeated part is ignored, and gossip repairs an omitted one.
"""

from collections.abc import Sequence

from cluster.base.codec import encode_document
from cluster.membership.records import decode_of_kind

PAGE_BYTES = 4 * 1024 * 1024
PAGES_MAX = 256
"""Enough for about 500,000 certificates."""


def page_of(parts: Sequence[bytes], offset: int) -> Sequence[bytes]:
    """Return the page from an offset."""
    size = 0
    for end in range(offset, len(parts)):
        if size >= PAGE_BYTES:
            return (*parts[offset:end], encode_document((1, "next", end)))
        size += len(parts[end])
    return parts[offset:]


def next_offset(page: Sequence[bytes]) -> int | None:
    """Return the offset of the next page; None after the last."""
    if not page:
        return None
    match decode_of_kind(page[-1], "next"):
        case (1, _, int() as offset, *_) if offset > 0:
            return offset
        case _:
            return None
