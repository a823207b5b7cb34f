"""Collector of `*.prom` files, compatible with node_exporter's textfile collector.

Each file is accepted or rejected as a whole. Writers should replace files by atomic rename. Source:
Prometheus documentation, instrumenting/exposition_formats.
"""

import os
import re
import stat
from collections.abc import Iterator
from dataclasses import field
from typing import Literal

from cluster.base.structs import dataclass, replace
from esnode.drivers.files import Unreadable, explain_error, list_folder, read_written_text
from esnode.model.readings.host import Absence
from esnode.model.readings.textfile import TextfileFamily, TextfileReading, TextfileStatus
from esnode.telemetry.collectors.base import CollectFailed

FILE_BYTES_MAX = 1 << 20
"""About ten thousand series."""

FOLDER_BYTES_MAX = 4 * FILE_BYTES_MAX
FILES_MAX = 1000
"""Guards against scripts that create a new file on every run."""

_PAIR = r'([a-zA-Z_][a-zA-Z0-9_]*)\s*=\s*"((?:[^"\\\n]|\\["\\n])*)"'
"""One label, `name="value"`, whose value may contain backslash escapes."""
_SAMPLE = re.compile(
    r"(?P<name>[a-zA-Z_:][a-zA-Z0-9_:]*)"
    rf"(?:\s*\{{(?P<labels>(?:\s*{_PAIR}\s*(?:,|(?=\}})))*)\s*\}}\s*|\s+)"
    r"(?P<value>[+-]?(?:[0-9.]+(?:[eE][+-]?[0-9]+)?|[iI]nf|[nN]a[nN]))"
)
"""A sample line without a timestamp: `name{label="value",...} 1.5`."""
_LABEL = re.compile(_PAIR)
_METADATA = re.compile(r"#\s*(TYPE|HELP)\s+([a-zA-Z_:][a-zA-Z0-9_:]*)\s+(.*)")
_ESCAPE = re.compile(r"\\(.?)")
_SHOWN_CHARACTERS = 60


class BadLine(ValueError):
    """A textfile contains an invalid line."""


@dataclass(slots=True)
class _Family:
    """A family being parsed: values by sorted label text."""

    samples: dict[str, str] = field(default_factory=dict)


def parse_text(text: str) -> tuple[TextfileFamily, ...]:
    """Parse a textfile into the families that have samples.

    Raises:
        BadLine: a line is malformed, is a duplicate or has a timestamp.
    """
    metadata: dict[tuple[str, str], str] = {}
    families: dict[str, _Family] = {}
    for number, raw in enumerate(text.split("\n"), start=1):
        line = raw.strip()
        if line.startswith("#") or not line:
            if comment := _METADATA.fullmatch(line):
                keyword, metric, content = comment.groups()
                metadata[keyword, metric] = content
            continue
        sample = _SAMPLE.fullmatch(line)
        if sample is None:
            shown = line[:_SHOWN_CHARACTERS]
            raise BadLine(f"line {number} is malformed or has a timestamp: {shown!r}")
        pairs = _LABEL.findall(sample["labels"] or "")
        labels = ",".join(f'{name}="{text}"' for name, text in sorted(pairs))
        family = families.setdefault(sample["name"], _Family())
        if "__name__" in dict(pairs):
            raise BadLine(f"line {number} has the label __name__, which is reserved")
        if labels in family.samples or len(dict(pairs)) < len(pairs):
            raise BadLine(f"line {number} has a duplicate series or label")
        try:
            value = float(sample["value"])
        except ValueError:
            raise BadLine(f"line {number} has a non-numeric value") from None
        family.samples[labels] = _format_value(value)
    return tuple(_finish(name, family, metadata) for name, family in families.items())


def _format_value(value: float) -> str:
    return {"inf": "+Inf", "-inf": "-Inf", "nan": "NaN"}.get(repr(value), repr(value))


def _escape(match: re.Match[str]) -> str:
    """Normalize an escape sequence; an unknown one would fail the whole scrape."""
    if match[1] in ("\\", "n"):
        return match[0]
    return '"' if match[1] == '"' else f"\\\\{match[1]}"


def _finish(name: str, family: _Family, metadata: dict[tuple[str, str], str]) -> TextfileFamily:
    """Build a family, with its TYPE and HELP lines."""
    kind: Literal["gauge", "counter", "untyped"] = "untyped"
    match metadata.get(("TYPE", name), "").strip():
        case "gauge":
            kind = "gauge"
        case "counter" if name.endswith("_total"):  # OpenMetrics requires the suffix
            kind = "counter"
        case _:
            pass
    text = _ESCAPE.sub(_escape, metadata.get(("HELP", name), ""))
    return TextfileFamily(name=name, kind=kind, help=text, samples=tuple(family.samples.items()))


FileFingerprint = tuple[int, int, int, int]
"""(device, inode, mtime, size), for change detection."""


class TextfileCollector:
    """Reads the textfile directory, caching unchanged files."""

    name = "textfile"

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._cache: dict[str, tuple[FileFingerprint, tuple[TextfileFamily, ...] | str]] = {}

    def read(self) -> TextfileReading:
        """Read every file whose name ends in ``.prom``.

        Raises:
            CollectFailed: the folder cannot be listed.
        """
        listed = list_folder(self._folder)
        if isinstance(listed, Unreadable):
            raise CollectFailed(listed.reason)
        names = [name for name in listed if name.endswith(".prom")]
        merger = _FamilyMerger()
        files = []
        absent = []
        cache = {}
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
                fingerprint = (status.st_dev, status.st_ino, status.st_mtime_ns, status.st_size)
                content = self._content(name, path, fingerprint)
                cache[name] = (fingerprint, content)
                problem = content if isinstance(content, str) else merger.add(content)
            if problem:
                absent.append(Absence(what=f"file:{name}", reason=f"{path}: {problem}"))
            files.append(
                TextfileStatus(
                    file=name,
                    modified_time_seconds=status.st_mtime_ns / 1e9,
                    is_served=not problem,
                )
            )
        if len(names) > FILES_MAX:
            reason = f"{self._folder} has {len(names)} files: the first {FILES_MAX} are read"
            absent.append(Absence(what="files", reason=reason))
        self._cache = cache
        return TextfileReading(
            families=tuple(merger.families()), files=tuple(files), absent=tuple(absent)
        )

    def _content(
        self, name: str, path: str, fingerprint: FileFingerprint
    ) -> tuple[TextfileFamily, ...] | str:
        """Return a file's families or an error message, from the cache if it is unchanged."""
        if name in self._cache:
            cached_fingerprint, content = self._cache[name]
            if cached_fingerprint == fingerprint:
                return content
        return _read_file(path)


def _refuse(status: os.stat_result, room_bytes: int) -> str:
    """Return the reason to skip a file, or empty. Opening a FIFO would block forever."""
    if not stat.S_ISREG(status.st_mode):
        return "is not a regular file"
    if status.st_size > FILE_BYTES_MAX:
        return f"is longer than {FILE_BYTES_MAX} bytes"
    if status.st_size > room_bytes:
        return f"exceeds the directory's total limit of {FOLDER_BYTES_MAX} bytes"
    return ""


def _read_file(path: str) -> tuple[TextfileFamily, ...] | str:
    """Return the file's families, or an error message."""
    text = read_written_text(path)
    if isinstance(text, Unreadable):
        return text.reason.removeprefix(path).strip()
    try:
        return parse_text(text)
    except BadLine as error:
        return str(error)


class _FamilyMerger:
    """Merges families of the same name from several files."""

    def __init__(self) -> None:
        self._parts: dict[str, list[TextfileFamily]] = {}
        self._taken: dict[str, set[str]] = {}
        """Label sets of families that occur in several files."""

    def add(self, file_families: tuple[TextfileFamily, ...]) -> str:
        """Add a file's families; on a conflict, add nothing and return an error message."""
        new_series: dict[str, set[str]] = {}
        for family in file_families:
            earlier_parts = self._parts.get(family.name)
            if earlier_parts is None:
                continue
            taken = self._taken.get(family.name)
            if taken is None:
                taken = _series(earlier_parts[0])
                self._taken[family.name] = taken
            new_series[family.name] = _series(family)
            if not taken.isdisjoint(new_series[family.name]):
                return f"{family.name} duplicates a series in another file"
        for family in file_families:
            self._parts.setdefault(family.name, []).append(family)
        for name, labels in new_series.items():
            self._taken[name] |= labels
        return ""

    def families(self) -> Iterator[TextfileFamily]:
        """Yield the merged families, with the type and help text of the first file."""
        for first, *others in self._parts.values():
            samples = (sample for part in (first, *others) for sample in part.samples)
            yield replace(first, samples=tuple(samples)) if others else first


def _series(family: TextfileFamily) -> set[str]:
    return {labels for labels, _ in family.samples}
