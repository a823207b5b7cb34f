"""Lists the files that a program may have saved as its checkpoint. Calls block."""

from __future__ import annotations

import contextlib
import os
import re
from collections import deque
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING

from .environment import STATE_FOLDER
from .write_watch import WRITTEN_FILE

if TYPE_CHECKING:
    from collections.abc import Iterator

SCANNED_FILES_MAX = 20_000
LOG_FILE = re.compile(r"\.(log|out|err|csv|jsonl|wandb)$|\.tfevents\.")
SETTINGS_SUFFIXES = (".yaml", ".yml", ".json", ".toml", ".txt")
"""Programs write their settings beside their checkpoints when they start."""
CLOCK_SKEW_SECONDS = 2.0
_PARTIAL_SUFFIXES = (".tmp", ".part", ".partial")
_SKIPPED_FOLDERS = (".git", "__pycache__", "site-packages")
_OUTSIDE_PATH = re.compile(r"(?<![\w/:.}])(?:~|\.\.|\$\{?\w+\}?)?(?:/[\w.${}-]+)+")
_SCRIPT = re.compile(r"[\w./-]{1,500}\.(?:py|sh|ya?ml|toml)\b")
_SYSTEM_FOLDERS = ("/proc/", "/sys/", "/dev/", "/usr/")
_SCRATCH = re.compile(
    r"/(tmp\w{8}|torch(inductor|elastic)_\w*|\.triton|\.(cache|config)/(huggingface|matplotlib))/"
)
_SHARED_FOLDERS = ("/", "/tmp", "~", "~/.cache", "~/.config", os.environ.get("TMPDIR", "/"))
"""Other programs write there all the time."""
_NAMED_MAX = 16
_SCRIPT_CHARACTERS_MAX = 200_000


def named_paths(command: list[str]) -> list[Path]:
    """Return the paths in a command, in its scripts, and in the variables that those name."""
    texts = {"": " ".join(command)}
    names = _SCRIPT.findall(texts[""])
    for name in names:
        if name not in texts and len(texts) <= _NAMED_MAX and os.path.isfile(name):
            with contextlib.suppress(OSError), open(name, errors="replace") as file:
                texts[name] = file.read(_SCRIPT_CHARACTERS_MAX)
                names.extend(_SCRIPT.findall(texts[name]))
    text = " ".join(texts.values())
    variables = sorted(os.environ.keys() & re.findall(r"\w+", text))
    found = []
    for word in _OUTSIDE_PATH.findall(" ".join([text, *map(os.environ.__getitem__, variables)])):
        path = os.path.realpath(os.path.expanduser(os.path.expandvars(word)))
        found.append(path if os.path.exists(path) else os.path.dirname(path))  # `run/step-{n}.pt`
    return _own_places(found)


def written_paths(launcher_folder: Path, earlier: list[Path]) -> list[Path]:
    """Return the places where the job's Python processes have written, the latest first."""
    found = []
    with contextlib.suppress(OSError):
        report = os.fsdecode((launcher_folder / WRITTEN_FILE).read_bytes())
        for path in reversed(report.split("\0")):
            is_of_hook = STATE_FOLDER in path or path.startswith(str(launcher_folder))
            if not is_of_hook and not _SCRATCH.search(f"{path}/"):
                folder = os.path.dirname(path)
                found.append(folder if os.path.isfile(path) and _is_own(folder) else path)
    return _own_places([*found, *map(str, earlier)])


def _own_places(paths: list[str]) -> list[Path]:
    own = filter(_is_own, dict.fromkeys(paths))
    return [Path(path) for path in own if os.path.exists(path)][:_NAMED_MAX]


def _is_own(path: str) -> bool:
    is_shared = path in map(os.path.expanduser, _SHARED_FOLDERS)
    return not is_shared and not path.startswith(_SYSTEM_FOLDERS)


def saved_files(top: Path, *, with_logs: bool = False) -> Iterator[tuple[Path, float]]:
    """Yield the files that may be part of a checkpoint, with their modification times."""
    for path in islice(_files(top), SCANNED_FILES_MAX):
        if with_logs or not (LOG_FILE.search(path.name) or path.suffix in _PARTIAL_SUFFIXES):
            with contextlib.suppress(OSError):
                yield path, path.stat().st_mtime_ns / 1e9


def _files(top: Path) -> Iterator[Path]:
    """Yield files breadth first, so that a large data set does not hide a checkpoint beside it."""
    if os.path.isfile(top):
        yield top
    folders = deque([top])
    while folders:
        with contextlib.suppress(OSError), os.scandir(folders.popleft()) as entries:
            for entry in entries:
                if not entry.is_dir(follow_symlinks=False):
                    yield Path(entry.path)
                elif entry.name not in _SKIPPED_FOLDERS and not entry.name.endswith(STATE_FOLDER):
                    folders.append(Path(entry.path))
