"""The kernel's log as records: from `/dev/kmsg`, from `dmesg`, from a syslog file. Pure.

Its own file because the form of a line says nothing of what is in it (`kernel_text`). A line of no
known form is a message without a time: nothing here refuses anything.
Source: Documentation/ABI/testing/dev-kmsg ("priority,sequence,microseconds,flags;message").
"""

import re

from cluster.base.structs import dataclass

MESSAGE_CHARACTERS_MAX = 2048
"""The kernel's own are no longer (PRINTK_MESSAGE_MAX); a file may hold anything."""

_RECORD = re.compile(rb"(\d{1,6}),(\d{1,20}),(\d{1,20}),[^;\n]{0,200};")
_PLAIN = re.compile(
    r"(?:<\d{1,3}>)?"
    r"(?:(?P<syslog>\d{4}-\d\d-\d\d[T ][\d:.,+Z-]{8,25}"
    r"|[A-Z][a-z]{2} [ \d]\d \d\d:\d\d:\d\d)(?= ))?"
    r"(?:[^\[]{0,200}?\bkernel: ?)?"
    r"(?:\[ *(?P<seconds>\d{1,10}\.\d{1,9})\] ?|\[(?P<date>[A-Z][a-z]{2} [^\]]{15,30})\] ?)?"
)
_ESCAPED = re.compile(r"\\x([0-9a-f]{2})")


@dataclass(frozen=True, slots=True, kw_only=True)
class KernelLine:
    """One message."""

    text: str
    sequence: int | None = None
    """Its number in this boot, where the log has numbers."""
    uptime_seconds: float | None = None
    """By the log's own clock, which began with the boot."""
    date: str = ""
    """As `dmesg -T` or a syslog daemon writes it: with a year or without."""


def read_line(data: bytes) -> KernelLine | None:
    """One line or record; ``None`` for what continues one before it, and for nothing at all."""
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
    """Readable text in one line; what the kernel has escaped to protect terminals is a ``?``."""
    decoded = text[:MESSAGE_CHARACTERS_MAX].decode("utf-8", "replace")
    if "\\x" not in decoded:
        return decoded
    return _ESCAPED.sub("?", decoded.replace(r"\x0a", " "))
