"""Runs an operator's load command so that it cannot outlive this process."""

import contextlib
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence

_WATCHDOG = """
read -r _
kill -s TERM -- "-$1"
for second in 1 2 3 4 5; do kill -s 0 -- "-$1" || exit; sleep 1; done
kill -s KILL -- "-$1"
"""
"""Ends a process group when standard input closes, which happens even if we get SIGKILL."""


@contextlib.contextmanager
def running(
    command: Sequence[str],
    *,
    stdout: int | None = None,
    environment: Mapping[str, str] | None = None,
) -> Iterator[subprocess.Popen[bytes]]:
    """Run the command, by default with its output on standard error, or raise `OSError`."""
    load = subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=stdout or sys.stderr,
        env=environment,
        start_new_session=True,
    )
    with subprocess.Popen(
        ["/bin/sh", "-c", _WATCHDOG, "esnode-watchdog", str(load.pid)],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    ) as watchdog:
        try:
            yield load
        finally:
            assert watchdog.stdin is not None
            watchdog.stdin.close()
            load.wait()
