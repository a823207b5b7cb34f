"""Reads the metrics history of esnode-core, this project's predecessor, so it can be imported.

That history is a folder of *blocks*, `START-END/samples.jsonl`, with one JSON sample per line.
"""

import hashlib
from array import array
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Annotated

import msgspec

from cluster.base.structs import dataclass
from esnode.base.inputs.errors import BadDocument
from esnode.insights.history.series import LABEL_NAME, METRIC_NAME, series_key
from esnode.insights.history.store import SERIES_MAX

LINE_BYTES_MAX = 64 * 1024
_FILE_NAME = "samples.jsonl"


class _Sample(msgspec.Struct):
    metric: Annotated[str, msgspec.Meta(pattern=rf"\A{METRIC_NAME}\Z")]
    ts_ms: Annotated[int, msgspec.Meta(ge=0, lt=10**14)]
    value: float | None
    """esnode-core writes NaN as null."""
    labels: dict[Annotated[str, msgspec.Meta(pattern=rf"\A{LABEL_NAME}\Z")], str] = {}


@dataclass(frozen=True, slots=True, kw_only=True)
class LegacyBlock:
    """The samples of one file."""

    digest: str
    """A hash of the file, by which a repeated import is recognized."""
    series: dict[str, tuple[Sequence[float], Sequence[float]]]
    """Ascending timestamps and their values, by series key."""
    invalid_count: int
    """Lines that were skipped. A crash of esnode-core leaves a torn line."""
    first_error: str


def find_blocks(path: Path) -> list[Path]:
    """Return the sample files of a store, of one block, or the file itself; newest first."""
    candidates = [path, path / _FILE_NAME, *path.glob(f"*/{_FILE_NAME}")]
    return sorted((file for file in candidates if file.is_file()), reverse=True)


def read_block(path: Path) -> LegacyBlock:
    """Parse a sample file. Raises `OSError` or `BadDocument`."""
    digest = hashlib.sha256()
    decoder = msgspec.json.Decoder(_Sample)
    pairs: dict[str, array[float]] = {}
    """By series key: timestamps and values in turn, which takes less memory than tuples."""
    invalid_count = 0
    first_error = ""
    with path.open("rb") as file:
        for number, raw in enumerate(iter(partial(file.readline, LINE_BYTES_MAX), b""), 1):
            digest.update(raw)
            # The prefix is a UTF-8 byte order mark.
            if not (line := raw.removeprefix(b"\xef\xbb\xbf").strip()):
                continue
            try:
                sample = decoder.decode(line)
            except (msgspec.DecodeError, ValueError, RecursionError) as error:
                invalid_count += 1
                first_error = first_error or f"line {number}: {error}"
                continue
            if sample.value is not None:
                key = series_key(sample.metric, sample.labels)
                pairs.setdefault(key, array("d")).extend((sample.ts_ms, sample.value))
            if len(pairs) > SERIES_MAX:
                raise BadDocument(f"has more than {SERIES_MAX:,} series; split the file")
    if invalid_count and not pairs:
        raise BadDocument(f"is not a UTF-8 sample file of esnode-core ({first_error})")
    return LegacyBlock(
        digest=digest.hexdigest(),
        series={key: _by_time(flat) for key, flat in pairs.items()},
        invalid_count=invalid_count,
        first_error=first_error,
    )


def _by_time(flat: Sequence[float]) -> tuple[Sequence[float], Sequence[float]]:
    """Sort interleaved timestamps and values by time, and keep one value for each time."""
    values = dict(sorted(zip(flat[::2], flat[1::2], strict=True)))
    return array("d", values), array("d", values.values())
