"""Tells `esnode instrument` where a Python process writes, since it may save anywhere."""

from __future__ import annotations

import os
import sys

from .import_watcher import after_import

TYPE_CHECKING = False  # importing `typing` would slow the start of every Python of the job
if TYPE_CHECKING:
    from typing import Any

WRITTEN_FILE = "written"
"""In the launcher's folder: absolute paths, each followed by a zero byte."""
_TORCH_SAVE = "esnode.torch_save"
_EVENTS = frozenset(("open", "os.mkdir", "os.rename", "sqlite3.connect", _TORCH_SAVE))
_PATHS_MAX = 4096


def install(launcher_folder: str) -> None:
    """Report each written path once."""
    report = os.path.join(launcher_folder, WRITTEN_FILE)
    reported = {report}

    def on_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event not in _EVENTS or len(reported) > _PATHS_MAX:
            return
        try:
            if event != "open" or arguments[2] & os.O_CREAT:
                path = os.path.abspath(os.fsdecode(arguments[1 if event == "os.rename" else 0]))
                if path not in reported and "__pycache__" not in path:
                    reported.add(path)
                    with open(report, "ab") as file:
                        file.write(os.fsencode(path) + b"\0")
        except Exception:  # an error here would fail the program's own call
            return

    sys.addaudithook(on_event)
    after_import("torch.serialization", _watch_torch)


def _watch_torch(module: Any) -> None:
    """`torch.save` opens its file in compiled code, which raises no audit event."""
    open_writer = module._open_zipfile_writer

    def open_and_report(target: object, *arguments: Any, **keywords: Any) -> Any:
        sys.audit(_TORCH_SAVE, target)
        return open_writer(target, *arguments, **keywords)

    module._open_zipfile_writer = open_and_report
