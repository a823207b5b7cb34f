"""Invite token encoding. A token contains a private key and never appears in a `repr` or error.

An operator gives the token to a new node, which then has all that it needs to join: the CA's
certificate, the invite's certificate and key, and member addresses. "Seed" has two meanings here:
`invite_seed` is the private key, and `seeds` are the addresses.

Format: ``esnode-invite-1.``, then unpadded base64url of the document's length (two bytes), the
first eight bytes of its SHA-256, and the document.
"""

import base64
import binascii
import hashlib
import hmac
import re
from dataclasses import field

from cluster.base.codec import Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import KEY_BYTES
from cluster.base.structs import dataclass

PREFIX = "esnode-invite-1."
_FAMILY = "esnode-invite-"
_LENGTH_BYTES = 2
_DIGEST_BYTES = 8
"""Detects copying errors; the certificate's signature prevents forgery."""
_HEAD_BYTES = _LENGTH_BYTES + _DIGEST_BYTES
_FORMAT = 1
_KIND = "invite"
SEEDS_MAX = 16
SEED_CHARACTERS_MAX = 255
TOKEN_CHARACTERS_MAX = 16_384

_SEED = re.compile(r"(\[[0-9a-f:.]+\]|[a-z0-9._-]+):([0-9]{1,5})")


@dataclass(frozen=True, slots=True, kw_only=True)
class InviteToken:
    """The contents of an invite token."""

    authority_der: bytes = field(repr=False)
    invite_der: bytes = field(repr=False)
    invite_seed: bytes = field(repr=False)
    """The invite's private key, which allows enrolling nodes."""
    seeds: tuple[str, ...]
    """HOST:PORT addresses of members to contact."""


def format_token(token: InviteToken) -> str:
    """Encode a token as one line of text."""
    document = encode_document(
        (
            _FORMAT,
            _KIND,
            token.authority_der,
            token.invite_der,
            token.invite_seed,
            tuple(parse_seed(seed) for seed in token.seeds),
        )
    )
    data = len(document).to_bytes(_LENGTH_BYTES, "big") + _digest(document) + document
    return PREFIX + base64.urlsafe_b64encode(data).decode().rstrip("=")


def parse_token(text: str) -> InviteToken:
    """Decode a token, ignoring what copying adds: whitespace, a byte order mark, quotes.

    Raises:
        Malformed: the token is invalid, truncated or altered.
    """
    if len(text) > TOKEN_CHARACTERS_MAX:
        raise Malformed(f"this is longer than any invite token ({len(text)} characters)")
    # U+FEFF is a byte order mark, U+200B a zero-width space, and U+201C and U+201D are curly
    # quotes.
    cleaned = re.sub(r"[\s\ufeff\u200b]", "", text).strip("\"'`\u201c\u201d")
    if not cleaned.startswith(PREFIX):
        raise Malformed(_describe_wrong_prefix(cleaned))
    encoded = cleaned.removeprefix(PREFIX)
    data = _decode(encoded)
    length = int.from_bytes(data[:_LENGTH_BYTES], "big")
    document = data[_HEAD_BYTES:]
    if len(data) < _HEAD_BYTES or len(document) < length:
        raise Malformed("the invite token is cut short; copy the whole line")
    if len(document) > length:
        raise Malformed("the invite token has trailing characters; copy only its line")
    # Also detect changes to the unused bits of the last character.
    is_canonical = base64.urlsafe_b64encode(data).decode().rstrip("=") == encoded.rstrip("=")
    if not is_canonical or not hmac.compare_digest(
        data[_LENGTH_BYTES:_HEAD_BYTES], _digest(document)
    ):
        raise Malformed("the invite token has a mistyped character; copy the whole line")
    return _read_token(decode_document(document))


def parse_seed(text: str) -> str:
    """Normalize a HOST:PORT address (IPv6 in brackets), or raise `Malformed`."""
    normalized = text.strip().lower()
    match = _SEED.fullmatch(normalized)
    is_port = match is not None and 0 < int(match.group(2)) < 65_536
    if len(normalized) > SEED_CHARACTERS_MAX or not is_port:
        shown = normalized if len(normalized) <= 60 else normalized[:57] + "..."
        raise Malformed(f"seed {shown!r} is not HOST:PORT, e.g. gpu-01:7947")
    return normalized


def _describe_wrong_prefix(text: str) -> str:
    if text.startswith(_FAMILY):
        return "the invite token is of a format that this version does not read; update esnode"
    return f"not an invite token; tokens begin with {PREFIX}"


def _decode(text: str) -> bytes:
    standard = text.replace("-", "+").replace("_", "/")  # `altchars` would warn about + and /
    try:
        return base64.b64decode(standard + "=" * (-len(text) % 4), validate=True)
    except binascii.Error, ValueError:
        # A length of 4n + 1 is never valid base64.
        if len(text) % 4 == 1:
            raise Malformed("the invite token is cut short; copy the whole line") from None
        raise Malformed("the invite token has a mistyped character; copy the whole line") from None


def _digest(document: bytes) -> bytes:
    return hashlib.sha256(document).digest()[:_DIGEST_BYTES]


def _read_token(document: tuple[Value, ...]) -> InviteToken:
    match document:
        case (
            1,
            "invite",
            bytes() as authority_der,
            bytes() as invite_der,
            bytes() as invite_seed,
            tuple() as seeds,
        ) if len(invite_seed) == KEY_BYTES and len(seeds) <= SEEDS_MAX:
            return InviteToken(
                authority_der=authority_der,
                invite_der=invite_der,
                invite_seed=invite_seed,
                seeds=tuple(_read_seed(seed) for seed in seeds),
            )
        case _:
            raise Malformed("the invite token has invalid contents")


def _read_seed(value: Value) -> str:
    if not isinstance(value, str):
        raise Malformed("the invite token has an invalid seed address")
    return parse_seed(value)
