"""Flight recording storage: one file each, with the oldest deleted at the count or size limit.

Samples are stored as rows, which take a third of the space of JSON objects.

A *flight recording* is a GPU's telemetry from the minute before and the minute after a serious
hardware event. Each file is named by the event's ID.
"""

import json
import re
from pathlib import Path
from typing import cast

from cluster.base.files import replace_file
from esnode.model.documents.gpu_events import FlightDocument
from esnode.telemetry.events.flight_recorder import SAMPLE_FIELDS, FlightRecording

FOLDER = "flights"
"""Relative to the events directory."""
SCHEMA = "esnode.flight/1"
FILES_MAX = 64
BYTES_MAX = 16 << 20
_NAME = re.compile(r"([0-9]{1,15})\.json")

Document = dict[str, object]


def save_recording(folder: Path, flight: FlightRecording) -> None:
    """Write or replace a recording (mode 0600), then delete old ones over the limits.

    Raises:
        CredentialsError: the file cannot be written.
        OSError: the directory cannot be created or read.
    """
    folder = folder / FOLDER
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    replace_file(folder / f"{flight.event_id}.json", json.dumps(describe(flight)).encode() + b"\n")
    _prune(folder)


def load_recording(folder: Path, event_id: int) -> FlightDocument | None:
    """Return an event's recording; ``None`` if it is missing or unreadable."""
    try:
        document = json.loads((folder / FOLDER / f"{event_id}.json").read_bytes())
    except OSError, ValueError, RecursionError:
        return None
    is_ours = isinstance(document, dict) and document.get("schema") == SCHEMA
    return cast("FlightDocument", document) if is_ours else None


def newest_id(folder: Path) -> int:
    """Return the highest event ID that has a recording, or 0."""
    return max((number for number, _ in _files(folder / FOLDER)), default=0)


def describe(flight: FlightRecording) -> FlightDocument:
    """Serialize a recording; `columns` names the fields of each row in `samples`."""
    return {
        "schema": SCHEMA,
        "event_id": flight.event_id,
        "gpu": flight.gpu,
        "began_at_unix_seconds": flight.began_at_unix_seconds,
        "also": list(flight.also),
        "is_over": flight.is_over,
        "columns": list(SAMPLE_FIELDS),
        "samples": [[getattr(sample, name) for name in SAMPLE_FIELDS] for sample in flight.samples],
    }


def _files(folder: Path) -> list[tuple[int, Path]]:
    """List the recordings, oldest first."""
    try:
        matches = [(_NAME.fullmatch(path.name), path) for path in folder.iterdir()]
    except FileNotFoundError:
        return []
    return sorted((int(match[1]), path) for match, path in matches if match is not None)


def _prune(folder: Path) -> None:
    files = _files(folder)
    sizes = [path.stat().st_size for _, path in files]
    while len(files) > 1 and (len(files) > FILES_MAX or sum(sizes) > BYTES_MAX):
        _, oldest = files.pop(0)
        oldest.unlink()
        sizes.pop(0)
