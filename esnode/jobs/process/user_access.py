"""Looks at files with the rights and all the groups of a job's user. All calls block.

NFS may deny root, and root must not disclose what the user could not read.
"""

import base64
import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

from cluster.base import system
from esnode.base.user_folders import FolderHung, reach
from esnode.jobs.model.job import Owner
from esnode.jobs.model.program import PATH
from esnode.jobs.project.files import read_small_files

PROGRAM = Path(__file__).parents[1] / "supervisor" / "project_program.py"
PROGRAM_SECONDS = 20.0
"""Below the time that a client waits for a change."""


def is_writable(directory: str, owner: Owner) -> bool:
    """Raises `FolderHung`."""
    if _is_agents_user(owner):
        return os.path.isdir(directory) and os.access(directory, os.W_OK | os.X_OK)
    return _passes_as(owner, 'cd "$0" && test -w .', directory)


def read_as(owner: Owner, paths: Collection[str]) -> dict[str, bytes]:
    """Leave out a file that is unreadable, too large or not regular. Raises `FolderHung`."""
    for path in paths:
        reach(path)
    if not paths or _is_agents_user(owner):
        return read_small_files(paths)
    reply = ask_as(owner, {"action": "read", "paths": list(paths)}, min(paths)) or {}
    return {path: base64.b64decode(content) for path, content in reply.items()}


def is_visible(owner: Owner, path: str) -> bool:
    """Whether a new file in a new folder exists. Raises `FolderHung`.

    NFS remembers that a name is missing until its folder is opened.
    """
    if os.path.exists(reach(path)):
        return True
    if not _is_agents_user(owner):
        script = 'for folder in "${0%/*/*}" "${0%/*}"; do true <"$folder"; done; test -e "$0"'
        return _passes_as(owner, script, path)
    for folder in os.path.dirname(os.path.dirname(path)), os.path.dirname(path):
        with contextlib.suppress(OSError):
            os.close(os.open(folder, os.O_RDONLY | os.O_DIRECTORY))
    return os.path.exists(path)


def home_of(owner: Owner) -> str:
    """Return the home of the user's account on this node; the root folder if there is none."""
    try:
        return system.find_user(owner.uid).pw_dir
    except KeyError:
        return "/"


def ask_as(owner: Owner, request: Mapping[str, object], folder: str) -> Any:
    """Like `ask`, in a process that has become the user."""
    user = {"uid": owner.uid, "gid": owner.gid, "groups": list(owner.groups) or [owner.gid]}
    return ask({**request, **user}, folder)


def ask(request: Mapping[str, object], folder: str) -> Any:
    """Return the program's reply; None if it fails. Raises `FolderHung` for `folder`."""
    try:
        done = subprocess.run(
            [sys.executable, "-I", "-S", str(PROGRAM)],
            input=json.dumps(request).encode(),
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            cwd="/",
            # The user must not get the agent's variables. A Python may need this one to start.
            env={name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ},
            timeout=PROGRAM_SECONDS,
            check=True,
        )
    except subprocess.TimeoutExpired:
        raise FolderHung(folder) from None
    except OSError, subprocess.CalledProcessError:
        return None
    return json.loads(done.stdout)


def _is_agents_user(owner: Owner) -> bool:
    return os.geteuid() != 0 or owner.uid == 0


def _passes_as(owner: Owner, script: str, path: str) -> bool:
    """Test a permission with a shell script whose `$0` is the path. A shell starts quickly."""
    try:
        done = subprocess.run(
            ["/bin/sh", "-c", script, path],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd="/",
            env={"PATH": PATH},
            user=owner.uid,
            group=owner.gid,
            extra_groups=owner.groups,
            timeout=PROGRAM_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise FolderHung(path) from None
    except ValueError:  # the path contains a NUL character
        return False
    return done.returncode == 0
