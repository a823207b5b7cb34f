"""The form in which a job's spec holds its files. The supervisor imports this too. No I/O."""

import binascii
import zlib

FILE_BYTES_MAX = 4 * 1024**2
HELD_FOR_CHANGE = "To run the present files, use `esnode job resume`"
"""Ends the reason of a job that did not start, because it could not get its submitted files."""
HELD_FOR_MISSING = "To run the submitted files, undo that change before you resume the job"
"""In such a reason: once the files are back, a resume keeps the submitted versions."""
CHANGED_WHILE_RUNNING = "changed while the job ran"
"""In a job's reason, this follows the quoted names of kept files."""


def checksum_of(content: bytes) -> str:
    """A CRC is enough to notice an edit, and spares each supervisor the memory of OpenSSL."""
    return f"{zlib.crc32(content):08x}"


def pack(content: bytes) -> str:
    """Return a script as a value for a variable."""
    return binascii.b2a_base64(zlib.compress(content, 9), newline=False).decode()


def unpack(text: str, checksum: str) -> bytes | None:
    """Undo `pack`; None if the text is empty, or is not the script with this checksum."""
    try:
        content = zlib.decompressobj().decompress(binascii.a2b_base64(text), FILE_BYTES_MAX)
    except ValueError, zlib.error:
        return None
    return content if text and checksum_of(content) == checksum else None
