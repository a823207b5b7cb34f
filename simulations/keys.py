"""Signing keys: cheap keyed hashes or Ed25519 for nodes; always Ed25519 for operators."""

from cluster.base.signatures import KeyedHashKeyring, RandomBytes, Signer
from cluster.identity.keyring import Ed25519Signer, Ed25519Verifier


class Keys:
    """Generates node keys and verifies both kinds of signature."""

    def __init__(self, *, are_real: bool = False) -> None:
        self._are_real = are_real
        self._hashed = KeyedHashKeyring()
        self._hashed_keys: dict[bytes, None] = {}
        self._real = Ed25519Verifier()

    def new_signer(self, random_bytes: RandomBytes) -> Signer:
        """Generate a node key."""
        if self._are_real:
            return Ed25519Signer.generate(random_bytes)
        signer = self._hashed.new_signer(random_bytes)
        self._hashed_keys[signer.public_key] = None
        return signer

    def verify(self, *, public_key: bytes, signature: bytes, message: bytes) -> bool:
        """Verify a keyed-hash or Ed25519 signature."""
        verifier = self._hashed if public_key in self._hashed_keys else self._real
        return verifier.verify(public_key=public_key, signature=signature, message=message)
