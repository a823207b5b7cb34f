"""Fast path for signature verification: libsodium is twice as fast as OpenSSL.

libsodium accepts a subset of what OpenSSL accepts. `keyring` rechecks each rejection with OpenSSL,
so nodes with different library versions agree.
"""

from nacl.bindings import crypto_sign_open
from nacl.exceptions import BadSignatureError

from cluster.base.ids import KEY_BYTES
from cluster.base.signatures import SIGNATURE_BYTES

_CANARY_KEY = bytes.fromhex("03a107bff3ce10be1d70dd18e74bc09967e4d6309ba50d5f1ddc8664125531b8")
_CANARY_SIGNATURE = bytes.fromhex(
    "afab3bbe6d8060f11a1ec1cb0f4fbfb3afbc9ae570b4810f785e3bdd9d57a2f5"
    "acbdff6350917d54302dc835cf256eeb0cbe3024f58a0fb2eb2737089834c50e"
)
_CANARY_MESSAGE = b"what was said"
"""This signature is off by a small-order point. OpenSSL rejects it, so a libsodium that accepts it
is not used."""


def is_good(*, public_key: bytes, signature: bytes, message: bytes) -> bool:
    """Return True for a certainly valid signature. False is inconclusive."""
    if len(public_key) != KEY_BYTES or len(signature) != SIGNATURE_BYTES:
        return False  # libsodium does not check lengths
    return _IS_STRICT and _verifies(public_key, signature, message)


def _verifies(public_key: bytes, signature: bytes, message: bytes) -> bool:
    try:
        crypto_sign_open(signature + message, public_key)
    except BadSignatureError:
        return False
    return True


_IS_STRICT = not _verifies(_CANARY_KEY, _CANARY_SIGNATURE, _CANARY_MESSAGE)
