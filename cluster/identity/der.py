"""Minimal DER codec for private certificate extensions (ITU-T X.690, sections 8 and 10).

A DER element is a tag byte, a length and the content. A length below 0x80 is one byte. Otherwise
the first byte is 0x80 plus the number of length bytes that follow.
"""

from cluster.base.errors import Malformed, Misuse

BOOLEAN = 0x01
INTEGER = 0x02
UTF8_TEXT = 0x0C

_TEXT_BYTES_MAX = 255
_NUMBER_BYTES_MAX = 8


def encode_text(text: str, bytes_max: int = _TEXT_BYTES_MAX) -> bytes:
    """Encode a UTF8String."""
    return _element(UTF8_TEXT, text.encode(), bytes_max)


def encode_number(number: int) -> bytes:
    """Encode a non-negative INTEGER."""
    if number < 0:
        raise Misuse(f"{number} is negative")
    # One bit more than the number needs, since the highest bit is the sign.
    return _element(INTEGER, number.to_bytes(number.bit_length() // 8 + 1, "big"))


def encode_true() -> bytes:
    """Encode BOOLEAN TRUE. False is the default, which DER omits."""
    return _element(BOOLEAN, b"\xff")


def decode_text(data: bytes) -> str:
    """Decode a UTF8String, or raise `Malformed`."""
    content = _content_of(data, UTF8_TEXT, "a string")
    try:
        return content.decode()
    except UnicodeDecodeError:
        raise Malformed("string is not UTF-8") from None


def decode_number(data: bytes) -> int:
    """Decode a minimal non-negative INTEGER of up to 8 bytes, or raise `Malformed`."""
    content = _content_of(data, INTEGER, "a number")
    is_padded = len(content) > 1 and content[0] == 0 and content[1] < 0x80
    if not content or content[0] >= 0x80 or is_padded or len(content) > _NUMBER_BYTES_MAX:
        raise Malformed("number is negative, too large or not in its shortest form")
    return int.from_bytes(content, "big")


def decode_true(data: bytes) -> bool:
    """Decode BOOLEAN TRUE, or raise `Malformed`."""
    if _content_of(data, BOOLEAN, "a boolean") != b"\xff":
        raise Malformed("boolean must be true")
    return True


def read_element(data: bytes, offset: int) -> tuple[int, int, int]:
    """Return an element's tag and its content's start and end offsets, or raise `Malformed`."""
    if offset + 2 > len(data):
        raise Malformed("DER element is truncated")
    tag = data[offset]
    length = data[offset + 1]
    start = offset + 2
    if length >= 0x80:
        count = length - 0x80
        length_bytes = data[start : start + count]
        start += count
        if not 1 <= count <= 3 or len(length_bytes) != count:
            raise Malformed("DER element has an invalid length")
        length = int.from_bytes(length_bytes, "big")
        if length < 0x80 or length_bytes[0] == 0:
            raise Malformed("DER length is not in its shortest form")
    if start + length > len(data):
        raise Malformed("DER element is truncated")
    return tag, start, start + length


def write_element(tag: int, content: bytes) -> bytes:
    """Encode an element of up to 64 kB."""
    length = len(content)
    if length < 0x80:
        return bytes((tag, length)) + content
    if length < 0x100:
        return bytes((tag, 0x81, length)) + content
    return bytes((tag, 0x82)) + length.to_bytes(2, "big") + content


def _content_of(data: bytes, expected: int, what: str) -> bytes:
    """Return the content of the one element in `data`, which must have the expected tag."""
    tag, start, end = read_element(data, 0)
    if tag != expected or end != len(data):
        raise Malformed(f"not {what}")
    return data[start:end]


def _element(tag: int, content: bytes, bytes_max: int = _TEXT_BYTES_MAX) -> bytes:
    if len(content) > bytes_max:
        raise Misuse(f"DER value has {len(content)} bytes; at most {bytes_max} are allowed")
    return write_element(tag, content)
