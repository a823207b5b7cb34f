"""The agent's program for a job's files: `python -I -S project_program.py`.

It reads one JSON request, becomes the job's user for good, and writes one JSON reply. The request
has the launch file's `uid`, `gid` and `groups`, the `action`, and that action's own keys.
"""

import base64
import json
import os
import sys
from typing import Any

ROOT = os.path.dirname(os.path.abspath(__file__))
for _ in "supervisor", "jobs", "esnode":
    ROOT = os.path.dirname(ROOT)
sys.path.append(ROOT)  # isolated mode does not find the package otherwise

from esnode.jobs.project import start  # noqa: E402  # needs the path
from esnode.jobs.project.files import read_small_files  # noqa: E402  # needs the path
from esnode.jobs.project.renewal import renew  # noqa: E402  # needs the path
from esnode.jobs.supervisor.private_mounts import why_cannot_mount  # noqa: E402  # needs the path
from esnode.jobs.supervisor.submitted_files import import_late_modules  # noqa: E402  # needs the path
from esnode.jobs.supervisor.user import take_user  # noqa: E402  # needs the path


def answer(request: dict[str, Any]) -> object:
    """Serve one request."""
    if request["action"] == "try_mounts":  # with the agent's rights, and no file of a user
        return why_cannot_mount(request["folder"])
    import_late_modules()
    take_user({"uid": request["uid"], "gid": request["gid"], "groups": request["groups"]})
    if request["action"] == "read":
        contents = read_small_files(request["paths"])
        return {path: base64.b64encode(content).decode() for path, content in contents.items()}
    submitted = start.SubmittedFiles(*request["submitted"])
    if request["action"] == "find_lost":
        return start.has_lost_file(submitted)
    if request["action"] == "try_start":
        return start.would_be_held(submitted)
    os.environ.update(request["environment"])  # for git
    return renew(submitted)


if __name__ == "__main__":
    json.dump(answer(json.load(sys.stdin)), sys.stdout)
