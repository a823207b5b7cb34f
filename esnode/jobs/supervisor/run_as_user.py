"""Runs one command with a job's user and restrictions: `python -I -S _run_as_user.py`.

Standard input is a JSON object with the launch file's `argv`, `environment`, `workdir`, `uid`,
`gid` and `groups`. The environment takes effect only after the user has changed.

Exit codes: the command's, or 127 if it cannot start.
"""

import json
import os
import sys

ROOT = os.path.dirname(os.path.abspath(__file__))
for _ in "supervisor", "jobs", "esnode":
    ROOT = os.path.dirname(ROOT)
sys.path.append(ROOT)  # isolated mode does not find the package otherwise

from esnode.jobs.supervisor.spawn import EXIT_NOT_STARTED  # noqa: E402  # needs the path
from esnode.jobs.supervisor.user import take_user  # noqa: E402  # needs the path


def main() -> int:
    """Replace this process with the command."""
    launch = json.load(sys.stdin)
    try:
        take_user(launch)
        os.chdir(launch["workdir"] if os.path.isdir(launch["workdir"]) else "/")
        os.execvpe(launch["argv"][0], launch["argv"], launch["environment"])
    except OSError as error:
        sys.stderr.write(f"{launch['argv'][0]}: {error.strerror}\n")
    return EXIT_NOT_STARTED


if __name__ == "__main__":
    sys.exit(main())
