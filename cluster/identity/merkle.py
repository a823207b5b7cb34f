"""Merkle trees, so that one signature covers a batch of individually verifiable documents.

Leaves and inner nodes use the prefixes of RFC 9162, section 2.1. Siblings are sorted before
hashing, so proofs need no left/right flags.
"""

from collections.abc import Sequence
from hashlib import sha256

HASH_BYTES = 32
DEPTH_MAX = 16
"""Maximum proof length, enough for 65,536 documents."""

_DOCUMENT = b"\x00"
_BRANCH = b"\x01"


def build_tree(documents: Sequence[bytes]) -> tuple[bytes, list[tuple[bytes, ...]]]:
    """Return the Merkle root and each document's inclusion proof."""
    level = [_hash_document(document) for document in documents]
    beside: list[list[bytes]] = [[] for _ in documents]
    places = list(range(len(documents)))
    while len(level) > 1:
        for document, index in enumerate(places):
            if index ^ 1 < len(level):
                beside[document].append(level[index ^ 1])
        whole = [_join(*level[at : at + 2]) for at in range(0, len(level) - 1, 2)]
        # An unpaired hash is promoted unchanged.
        level = whole + level[2 * len(whole) :]
        places = [index // 2 for index in places]
    return level[0], [tuple(branches) for branches in beside]


def root_from_proof(document: bytes, beside: Sequence[bytes]) -> bytes:
    """Compute the root from a document and its inclusion proof."""
    reached = _hash_document(document)
    for branch in beside:
        reached = _join(reached, branch)
    return reached


def _hash_document(document: bytes) -> bytes:
    return sha256(_DOCUMENT + document).digest()


def _join(first: bytes, other: bytes) -> bytes:
    return sha256(_BRANCH + (first + other if first < other else other + first)).digest()
