"""OpenSSL accepts every signature that the faster libsodium accepts."""

import random

import pytest
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from cluster.identity import sodium
from cluster.identity.keyring import Ed25519Signer, Ed25519Verifier

MESSAGE = b"what was said"
SMALL_ORDER_KEYS = [
    bytes.fromhex(text)
    for text in (
        "0100000000000000000000000000000000000000000000000000000000000000",
        "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
        "0000000000000000000000000000000000000000000000000000000000000000",
        "0000000000000000000000000000000000000000000000000000000000000080",
        "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
        "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    )
]
"""Points of small order, with which one signature fits many messages, in several encodings."""


def is_good_by_openssl(public_key: bytes, signature: bytes, message: bytes) -> bool:
    try:
        Ed25519PublicKey.from_public_bytes(public_key).verify(signature, message)
    except InvalidSignature, ValueError:
        return False
    return True


def test_libsodium_verifies_a_valid_signature() -> None:
    signer = Ed25519Signer.generate(random.Random(1).randbytes)
    signature = signer.sign(MESSAGE)

    assert sodium.is_good(public_key=signer.public_key, signature=signature, message=MESSAGE)
    assert not sodium.is_good(public_key=signer.public_key, signature=signature, message=b"else")


def test_signature_accepted_by_libsodium_is_accepted_by_openssl() -> None:
    dice = random.Random(2)
    signer = Ed25519Signer.generate(dice.randbytes)
    good = signer.sign(MESSAGE)
    order = 2**252 + 27742317777372353535851937790883648493
    shifted = good[:32] + (int.from_bytes(good[32:], "little") + order).to_bytes(32, "little")
    signatures = [good, shifted, bytes(64), *(key + bytes(32) for key in SMALL_ORDER_KEYS)]
    for at in range(0, 64, 5):
        signatures.append(good[:at] + bytes([good[at] ^ 1 << dice.randrange(8)]) + good[at + 1 :])

    for public_key in (signer.public_key, *SMALL_ORDER_KEYS, dice.randbytes(32)):
        for signature in signatures:
            for message in (MESSAGE, b"", *(b"%d" % number for number in range(8))):
                is_quick = sodium.is_good(
                    public_key=public_key, signature=signature, message=message
                )
                is_good = is_good_by_openssl(public_key, signature, message)
                verdict = Ed25519Verifier().verify(
                    public_key=public_key, signature=signature, message=message
                )
                assert is_good or not is_quick
                assert verdict is is_good


@pytest.mark.parametrize("length", [0, 31, 33, 64])
def test_key_or_signature_of_wrong_length_is_rejected(length: int) -> None:
    assert not sodium.is_good(public_key=bytes(length), signature=bytes(64), message=MESSAGE)
    assert not sodium.is_good(public_key=bytes(32), signature=bytes(length + 1), message=MESSAGE)
