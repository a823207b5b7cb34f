"""How the request or the reply of a peer RPC becomes bytes. No I/O."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial

import msgspec

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.rows import OneOf, Row
from cluster.transport.stream_frames import BODY_BYTES_MAX

_DECODE_ERRORS = (msgspec.DecodeError, ValueError, ArithmeticError, RecursionError)
_ERROR_CHARACTERS_MAX = 200


class Codec[T]:
    """Encodes and decodes one type of message."""

    def __init__(self, encode: Callable[[T], bytes], decode: Callable[[bytes], T]) -> None:
        self.encode = encode
        self._decode = decode

    def decode(self, data: bytes) -> T:
        """Decode and check a message. Raises `Malformed`."""
        try:
            return self._decode(data)
        except _DECODE_ERRORS as error:
            raise Malformed(str(error)[:_ERROR_CHARACTERS_MAX]) from None

    def frames(self, reply: T) -> Iterable[bytes]:
        """Encode a reply, split into stream frames."""
        data = self.encode(reply)
        return [data[at : at + BODY_BYTES_MAX] for at in range(0, len(data), BODY_BYTES_MAX)]

    def from_frames(self, frames: Sequence[bytes]) -> T:
        """Decode a reply. Raises `Malformed`."""
        return self.decode(b"".join(frames))


class _Frames(Codec[Iterable[bytes]]):
    def frames(self, reply: Iterable[bytes]) -> Iterable[bytes]:
        return reply

    def from_frames(self, frames: Sequence[bytes]) -> Iterable[bytes]:
        return frames


def as_json[T](kind: type[T]) -> Codec[T]:
    """JSON, checked against a type. Unknown keys are ignored, and missing ones have defaults."""
    return Codec(msgspec.json.encode, partial(msgspec.json.decode, type=kind))


def as_row[T](row: Row[T] | OneOf[T]) -> Codec[T]:
    """A positional document."""
    return Codec(
        lambda message: encode_document(row.write(message)),
        lambda data: row.read(decode_document(data)),
    )


def as_text(bytes_max: int = BODY_BYTES_MAX) -> Codec[str]:
    """UTF-8 text, which both ends shorten."""
    return Codec(
        lambda text: text.encode(errors="replace")[:bytes_max],
        lambda data: data[:bytes_max].decode(errors="replace"),
    )


def as_constant(data: bytes) -> Codec[None]:
    """A message without content. The receiver ignores its bytes."""
    return Codec(lambda _: data, lambda _: None)


def or_empty[T](codec: Codec[T]) -> Codec[T | None]:
    """A message that may be None, which is sent as no bytes."""
    return Codec(
        lambda message: b"" if message is None else codec.encode(message),
        lambda data: codec.decode(data) if data else None,
    )


def _read_empty_row(data: bytes) -> None:
    if decode_document(data)[:1] != (1,):
        raise Malformed("unsupported message format")


NOTHING = as_constant(b"")
EMPTY_ROW: Codec[None] = Codec(lambda _: encode_document((1,)), _read_empty_row)
"""A positional request that has only its format version so far."""
BYTES: Codec[bytes] = Codec(bytes, bytes)
"""For a message that its sender keeps in encoded form, such as a job."""
FRAMES: Codec[Iterable[bytes]] = _Frames(b"".join, lambda data: (data,))
"""For a reply whose handler makes the frames itself, to keep records apart or to save a copy."""
