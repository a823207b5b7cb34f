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
    proofs: list[list[bytes]] = [[] for _ in documents]
    # The index of each document's ancestor in the current level.
    indexes = list(range(len(documents)))
    while len(level) > 1:
        for proof, index in zip(proofs, indexes, strict=True):
            sibling = index ^ 1
            if sibling < len(level):
                proof.append(level[sibling])
        parents = [_join(level[left], level[left + 1]) for left in range(0, len(level) - 1, 2)]
        # An unpaired hash is promoted unchanged.
        level = parents + level[2 * len(parents) :]
        indexes = [index // 2 for index in indexes]
    return level[0], [tuple(proof) for proof in proofs]


def root_from_proof(document: bytes, proof: Sequence[bytes]) -> bytes:
    """Compute the root from a document and its inclusion proof."""
    digest = _hash_document(document)
    for sibling in proof:
        digest = _join(digest, sibling)
    return digest


def _hash_document(document: bytes) -> bytes:
    return sha256(_DOCUMENT + document).digest()


def _join(first: bytes, other: bytes) -> bytes:
    return sha256(_BRANCH + (first + other if first < other else other + first)).digest()
