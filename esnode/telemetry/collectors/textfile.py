"""The folder of `*.prom` files that scripts write for node_exporter, taken over as it is.

It is its own file as one subject with one worker. It must not know what the metrics mean, nor which
names are taken: that is seen where they are served.

A file is taken whole or not at all, so that nobody sees half of what a script had to say. As there,
a script writes beside its file and renames it. Source: Prometheus documentation,
instrumenting/exposition_formats.
"""

import os
import re
import stat
from collections.abc import Iterator
from dataclasses import field
from typing import Literal

from cluster.base.structs import dataclass, replace
from esnode.drivers.files import Unreadable, explain_error, list_folder, read_written_text
from esnode.readings.host import Absence
from esnode.readings.textfile import TextfileReading, WrittenFamily, WrittenFile
from esnode.telemetry.collectors.base import CollectFailed

FILE_BYTES_MAX = 1 << 20
"""Ten thousand series: more than a script has to say of one machine."""

FOLDER_BYTES_MAX = 4 * FILE_BYTES_MAX
FILES_MAX = 1000
"""A script that puts the time into its file's name fills the folder until somebody looks."""

_PAIR = r'([a-zA-Z_][a-zA-Z0-9_]*)\s*=\s*"((?:[^"\\\n]|\\["\\n])*)"'
_SAMPLE = re.compile(
    r"(?P<name>[a-zA-Z_:][a-zA-Z0-9_:]*)"
    rf"(?:\s*\{{(?P<labels>(?:\s*{_PAIR}\s*(?:,|(?=\}})))*)\s*\}}\s*|\s+)"
    r"(?P<value>[+-]?(?:[0-9.]+(?:[eE][+-]?[0-9]+)?|[iI]nf|[nN]a[nN]))"
)
_LABEL = re.compile(_PAIR)
_ABOUT = re.compile(r"#\s*(TYPE|HELP)\s+([a-zA-Z_:][a-zA-Z0-9_:]*)\s+(.*)")
_ESCAPE = re.compile(r"\\(.?)")
_SHOWN_CHARACTERS = 60


class BadLine(ValueError):
    """What is wrong with a file, in one line."""


@dataclass(slots=True)
class _Family:
    """One name while its samples are gathered: labels, sorted by name, to value."""

    samples: dict[str, str] = field(default_factory=dict)


def parse_text(text: str) -> tuple[WrittenFamily, ...]:
    """Every name that has samples.

    Raises:
        BadLine: a line is none of the format, comes twice, or has a time stamp.
    """
    told: dict[tuple[str, str], str] = {}
    found: dict[str, _Family] = {}
    for number, raw in enumerate(text.split("\n"), start=1):
        line = raw.strip()
        if line.startswith("#") or not line:
            if about := _ABOUT.fullmatch(line):
                told[about[1], about[2]] = about[3]
            continue
        sample = _SAMPLE.fullmatch(line)
        if sample is None:
            shown = line[:_SHOWN_CHARACTERS]
            raise BadLine(f"line {number} is no sample without a time stamp: {shown!r}")
        pairs = _LABEL.findall(sample["labels"] or "")
        labels = ",".join(f'{name}="{text}"' for name, text in sorted(pairs))
        family = found.setdefault(sample["name"], _Family())
        if "__name__" in dict(pairs):
            raise BadLine(f"line {number} has the label __name__, which is the metric's own")
        if labels in family.samples or len(dict(pairs)) < len(pairs):
            raise BadLine(f"line {number} has a series or a label for the second time")
        try:
            value = float(sample["value"])
        except ValueError:
            raise BadLine(f"line {number} ends with no number") from None
        family.samples[labels] = _word(value)
    return tuple(_finish(name, family, told) for name, family in found.items())


def _word(value: float) -> str:
    return {"inf": "+Inf", "-inf": "-Inf", "nan": "NaN"}.get(repr(value), repr(value))


def _escape(found: re.Match[str]) -> str:
    """One escape that a scraper does not know would cost it the whole body."""
    if found[1] in ("\\", "n"):
        return found[0]
    return '"' if found[1] == '"' else f"\\\\{found[1]}"


def _finish(name: str, family: _Family, told: dict[tuple[str, str], str]) -> WrittenFamily:
    kind: Literal["gauge", "counter", "untyped"] = "untyped"
    match told.get(("TYPE", name), "").strip():
        case "gauge":
            kind = "gauge"
        case "counter" if name.endswith("_total"):  # OpenMetrics knows no other counters
            kind = "counter"
        case _:
            pass
    text = _ESCAPE.sub(_escape, told.get(("HELP", name), ""))
    return WrittenFamily(name=name, kind=kind, help=text, samples=tuple(family.samples.items()))


Mark = tuple[int, int, int, int]
"""What changes whenever a file does."""


class TextfileCollector:
    """Reads one folder; a file that has not changed is not parsed again."""

    name = "textfile"

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._kept: dict[str, tuple[Mark, tuple[WrittenFamily, ...] | str]] = {}

    def read(self) -> TextfileReading:
        """Read every file whose name ends in ``.prom``.

        Raises:
            CollectFailed: the folder cannot be listed.
        """
        listed = list_folder(self._folder)
        if isinstance(listed, Unreadable):
            raise CollectFailed(listed.reason)
        names = [name for name in listed if name.endswith(".prom")]
        joined = _Joined()
        files, absent, kept = [], [], {}
        room_bytes = FOLDER_BYTES_MAX
        for name in names[:FILES_MAX]:
            path = f"{self._folder}/{name}"
            try:
                status = os.stat(path)
            except OSError as error:
                absent.append(
                    Absence(what=f"file:{name}", reason=explain_error(path, error).reason)
                )
                continue
            problem = _refuse(status, room_bytes)
            if not problem:
                room_bytes -= status.st_size
                mark = (status.st_dev, status.st_ino, status.st_mtime_ns, status.st_size)
                known = self._kept.get(name)
                content = known[1] if known and known[0] == mark else _read_file(path)
                kept[name] = (mark, content)
                problem = content if isinstance(content, str) else joined.add(content)
            if problem:
                absent.append(Absence(what=f"file:{name}", reason=f"{path}: {problem}"))
            files.append(
                WrittenFile(
                    file=name,
                    modified_time_seconds=status.st_mtime_ns / 1e9,
                    is_served=not problem,
                )
            )
        if len(names) > FILES_MAX:
            reason = f"{self._folder} has {len(names)} files: the first {FILES_MAX} are read"
            absent.append(Absence(what="files", reason=reason))
        self._kept = kept
        return TextfileReading(
            families=tuple(joined.families()), files=tuple(files), absent=tuple(absent)
        )


def _refuse(status: os.stat_result, room_bytes: int) -> str:
    """Why a file is not even opened, if so: a pipe would keep the reader for ever."""
    if not stat.S_ISREG(status.st_mode):
        return "is not a regular file"
    if status.st_size > FILE_BYTES_MAX:
        return f"is longer than {FILE_BYTES_MAX} bytes"
    if status.st_size > room_bytes:
        return f"has no room: all files together may have {FOLDER_BYTES_MAX} bytes"
    return ""


def _read_file(path: str) -> tuple[WrittenFamily, ...] | str:
    """Its families, or what is wrong with it."""
    text = read_written_text(path)
    if isinstance(text, Unreadable):
        return text.reason.removeprefix(path).strip()
    try:
        return parse_text(text)
    except BadLine as bad:
        return str(bad)


class _Joined:
    """The families of all files, where several may have samples of one name."""

    def __init__(self) -> None:
        self._parts: dict[str, list[WrittenFamily]] = {}
        self._taken: dict[str, set[str]] = {}
        """The series of each name that more than one file has."""

    def add(self, more: tuple[WrittenFamily, ...]) -> str:
        """Take in one file, or give why that cannot be."""
        found: dict[str, set[str]] = {}
        for family in more:
            before = self._parts.get(family.name)
            if before is None:
                continue
            taken = self._taken.get(family.name)
            if taken is None:
                taken = self._taken[family.name] = _series(before[0])
            found[family.name] = _series(family)
            if not taken.isdisjoint(found[family.name]):
                return f"{family.name} has a series that another file has, too"
        for family in more:
            self._parts.setdefault(family.name, []).append(family)
        for name, labels in found.items():
            self._taken[name] |= labels
        return ""

    def families(self) -> Iterator[WrittenFamily]:
        """Each name once; what the first file says of it holds."""
        for first, *others in self._parts.values():
            samples = (sample for part in (first, *others) for sample in part.samples)
            yield replace(first, samples=tuple(samples)) if others else first


def _series(family: WrittenFamily) -> set[str]:
    return {labels for labels, _ in family.samples}
