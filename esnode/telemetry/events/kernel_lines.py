"""Parse `/dev/kmsg`, `dmesg` and syslog lines. Other formats yield a message without a time.

Source: Documentation/ABI/testing/dev-kmsg ("priority,sequence,microseconds,flags;message").
"""

import re

from cluster.base.structs import dataclass

MESSAGE_CHARACTERS_MAX = 2048
"""The kernel's PRINTK_MESSAGE_MAX; longer lines from files are truncated."""

_RECORD = re.compile(rb"(\d{1,6}),(\d{1,20}),(\d{1,20}),[^;\n]{0,200};")
# Matches the prefix of a text line. Every part is optional, in this order: a priority (`<6>`, or
# `kern  :info  : ` from `dmesg -x`), a syslog date, the host up to `kernel:`, and the uptime
# (`[ 12.345678]`) or the date of `dmesg -T`.
_PLAIN = re.compile(
    r"(?:<\d{1,3}>|kern  :[a-z ]{6}: )?"
    r"(?:(?P<syslog>\d{4}-\d\d-\d\d[T ][\d:.,+Z-]{8,25}"
    r"|[A-Z][a-z]{2} [ \d]\d \d\d:\d\d:\d\d)(?= ))?"
    r"(?:[^\[]{0,200}?\bkernel: ?| )?"
    r"(?:\[ *(?P<seconds>\d{1,10}\.\d{1,9})\] ?|\[(?P<date>[A-Z][a-z]{2} [^\]]{15,30})\] ?)?"
    r"(?:\[ *[TC]\d{1,10}\] ?)?"  # CONFIG_PRINTK_CALLER
)
_ESCAPED = re.compile(r"\\x([0-9a-f]{2})")


@dataclass(frozen=True, slots=True, kw_only=True)
class KernelLine:
    """A kernel log message."""

    text: str
    sequence: int | None = None
    """Sequence number within this boot (`/dev/kmsg` only)."""
    uptime_seconds: float | None = None
    """Kernel log timestamp."""
    date: str = ""
    """As `dmesg -T` or a syslog daemon writes it: with a year or without."""


def read_line(data: bytes) -> KernelLine | None:
    """Parse a line or record; ``None`` for an empty or continuation line."""
    record = _RECORD.match(data)
    if record is not None:
        text = data[record.end() :].partition(b"\n")[0]
        return KernelLine(
            text=_decode(text),
            sequence=int(record[2]),
            uptime_seconds=int(record[3]) / 1e6,
        )
    if data[:1] in (b" ", b"\t", b"\n", b""):
        return None  # " SUBSYSTEM=pci" and the like
    text_line = _decode(data.partition(b"\n")[0])
    head = _PLAIN.match(text_line)
    if head is None:
        return KernelLine(text=text_line)
    seconds = head["seconds"]
    return KernelLine(
        text=text_line[head.end() :],
        uptime_seconds=None if seconds is None else float(seconds),
        date=head["date"] or head["syslog"] or "",
    )


def _decode(text: bytes) -> str:
    """Decode a message as one line, replacing the kernel's hex escapes with ``?``."""
    decoded = text[:MESSAGE_CHARACTERS_MAX].decode("utf-8", "replace")
    if "\\x" not in decoded:
        return decoded
    return _ESCAPED.sub("?", decoded.replace(r"\x0a", " "))
