"""Signing interfaces with domain separation, and an HMAC substitute for simulations.

*Domain separation* means that every signed message starts with a prefix that names its purpose, so
that a signature for one purpose is never valid for another.

The substitute shares one table of secrets among all verifiers, so real clusters cannot use it.
"""

import hashlib
import hmac
import struct
from collections.abc import Callable
from enum import Enum
from typing import Protocol

from cluster.base.errors import Misuse
from cluster.base.ids import KEY_BYTES

SIGNATURE_BYTES = 64
"""RFC 8032, section 5.1.6. The HMAC substitute has the same size."""

RandomBytes = Callable[[int], bytes]
"""Returns n random bytes; seeded in simulations."""


CACHE_MAX = 4096


class Purpose(Enum):
    """Domain separation prefixes. The first byte differs from signed X.509 and TLS data."""

    OPERATOR_RECORD = b"esnode operator-record 1\x00"
    ADMISSION = b"esnode admission 1\x00"
    ADMISSIONS = b"esnode admissions 1\x00"
    DATAGRAM = b"esnode datagram 1\x00"
    STATEMENT = b"esnode statement 1\x00"
    POWER_STATEMENT = b"esnode power-statement 1\x00"
    RUN_RIGHT = b"esnode run-right 1\x00"
    JOB_REQUEST = b"esnode job-request 1\x00"

    def wrap(self, payload: bytes) -> bytes:
        """Return the bytes to sign: this prefix, then the payload."""
        return self.value + payload


class Signer(Protocol):
    """Signs messages without exposing the private key."""

    @property
    def public_key(self) -> bytes:
        """The 32-byte public key."""
        ...

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte signature."""
        ...


class Verifier(Protocol):
    """Verifies signatures."""

    def verify(self, *, public_key: bytes, signature: bytes, message: bytes) -> bool:
        """Whether the signature is valid. Never raises."""
        ...


class CachingVerifier:
    """Caches verification results, because logs and admissions are evaluated repeatedly."""

    def __init__(self, verifier: Verifier) -> None:
        self._verifier = verifier
        self._results: dict[bytes, bool] = {}
        """Keyed by hash, because inputs are untrusted and can be large."""

    def verify(self, *, public_key: bytes, signature: bytes, message: bytes) -> bool:
        """Whether the signature is valid, using the cache."""
        lengths = struct.pack(">II", len(public_key), len(signature))
        key = hashlib.sha256(lengths + public_key + signature + message).digest()
        cached = self._results.get(key)
        if cached is None:
            if len(self._results) >= CACHE_MAX:
                self._results.clear()
            cached = self._verifier.verify(
                public_key=public_key, signature=signature, message=message
            )
            self._results[key] = cached
        return cached


class KeyedHashKeyring:
    """Simulation keys: one secret per node, with HMAC-SHA512 instead of Ed25519."""

    def __init__(self) -> None:
        self._secrets: dict[bytes, bytes] = {}

    def new_signer(self, random_bytes: RandomBytes) -> KeyedHashSigner:
        """Generate and register a secret."""
        secret = random_bytes(KEY_BYTES)
        public_key = hashlib.sha256(b"public half of " + secret).digest()
        if public_key in self._secrets:
            raise Misuse("duplicate secret: two nodes use the same random seed")
        self._secrets[public_key] = secret
        return KeyedHashSigner(secret=secret, public_key=public_key)

    def verify(self, *, public_key: bytes, signature: bytes, message: bytes) -> bool:
        """Whether the HMAC matches the secret registered for this key."""
        secret = self._secrets.get(public_key)
        if secret is None:
            return False
        return hmac.compare_digest(hmac.digest(secret, message, "sha512"), signature)


class KeyedHashSigner:
    """The HMAC signer of a simulated node."""

    __slots__ = ("_public_key", "_secret")

    def __init__(self, *, secret: bytes, public_key: bytes) -> None:
        self._secret = secret
        self._public_key = public_key

    @property
    def public_key(self) -> bytes:
        """A one-way hash of the secret."""
        return self._public_key

    def sign(self, message: bytes) -> bytes:
        """Return the HMAC of the message."""
        return hmac.digest(self._secret, message, "sha512")

    def __repr__(self) -> str:
        return f"KeyedHashSigner({self._public_key.hex()[:8]}...)"
