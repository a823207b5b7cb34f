"""How a job's spec refers to its project's store. No I/O.

A *marker* is a file with a random name that a submission adds to the store. It names the list of
the kept files. A node that sees the marker sees the very folder in which the job was submitted.
"""

import json
import re
from collections.abc import Mapping
from typing import NamedTuple

from esnode.jobs.model.stored_scripts import checksum_of

STORE_PREFIX = ".esnode-"
MARKER_NAME = re.compile("[0-9a-f]{8}-[0-9a-f]{24}")
"""Begins with the *origin*, which stands for the agent that got the submission."""
_MARKER_PATH = re.compile(rf"/{re.escape(STORE_PREFIX)}[0-9]+/{MARKER_NAME.pattern}\Z")
_CHARACTERS_MAX = 32_000
NOT_STORED = "not-stored"
"""A `files_checksum` that matches no files. A resume failed to store them; the next retries."""


class Project(NamedTuple):
    """The value of a job's project variable."""

    folder: str
    """The job's directory; for a job with a private one, the folder of its script."""
    marker: str
    """Leads through `folder`, because that path can end in another place on another node."""
    needs_marker: bool
    """The job runs only on nodes that see the marker."""
    has_predecessors: bool
    files_checksum: str
    """Of the files that the spec itself records; empty if the store keeps no files for the job."""
    needs_tracked_files: bool = False
    """A start without a file that git tracked is held. Not for a model server, or before 0.14.0."""
    commit: str = ""
    """Checked out when the files were stored; empty if unknown."""
    files_count: int = 0
    """How many files the store keeps for the job; 0 before 0.14.0."""

    def encode(self) -> str:
        """Return the text that `project_of` reads."""
        return json.dumps(self._asdict(), separators=(",", ":"))

    def keeps_files(self, files: Mapping[str, str]) -> bool:
        """Whether the marker's list belongs to a spec with these checksums.

        `job resume` on 0.12.0 records a job's scripts anew, and leaves the marker as it is.
        """
        return self.files_checksum == files_checksum(files)


def files_checksum(files: Mapping[str, str]) -> str:
    """Sum up the checksums that a spec records."""
    return checksum_of(json.dumps(sorted(files.items())).encode())


def project_of(text: str) -> Project | None:
    """Read a project variable. Like every caller variable, an invalid one counts as absent."""
    try:
        document = Project._field_defaults | json.loads(text[:_CHARACTERS_MAX])
        project = Project(*(document[field] for field in Project._fields))
    except ValueError, KeyError, TypeError, RecursionError:
        return None
    if tuple(map(type, project)) != (str, str, bool, bool, str, bool, str, int):
        return None
    are_paths = all(_is_absolute(path) for path in (project.folder, project.marker))
    return project if are_paths and is_marker(project.marker) else None


def is_marker(path: str) -> bool:
    """Tell a marker from the other paths that a job needs on a node."""
    return bool(_MARKER_PATH.search(path))


def origin_of(marker: str) -> str:
    """Return the origin in a marker's path."""
    return marker.rpartition("/")[2].partition("-")[0]


def _is_absolute(path: str) -> bool:
    try:
        return b"\0" not in path.encode(errors="surrogateescape") and path.startswith("/")
    except UnicodeEncodeError:
        return False
