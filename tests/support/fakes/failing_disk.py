"""A disk on which a file exists, but cannot even be examined, as after an I/O error."""

import errno
import os
from pathlib import Path

import pytest


def fail_lookups(monkeypatch: pytest.MonkeyPatch, broken: Path) -> None:
    """Fail each `stat` or listing of this path."""

    def failing(function):
        def call(path=".", *arguments, **options):
            if str(path).rstrip("/") == str(broken):
                raise OSError(errno.EIO, os.strerror(errno.EIO), str(path))
            return function(path, *arguments, **options)

        return call

    for name in "stat", "lstat", "scandir", "listdir":
        monkeypatch.setattr(os, name, failing(getattr(os, name)))
