"""Runs one command of `job exec`, in a fork of the job's supervisor.

The command starts as the job did: with its user, cgroups, variables and directory. This process and
the command descend from the supervisor, which therefore ends both with the job.

The first line of the client's input has the command as JSON under `argv`, and perhaps `TERM`.
"""

import contextlib
import json
import os
import select
import signal

from esnode.jobs.supervisor.interactive import InteractiveTerminal, Relay
from esnode.jobs.supervisor.launch_file import Launch
from esnode.jobs.supervisor.pipes import Pipes
from esnode.jobs.supervisor.processes import Cgroup
from esnode.jobs.supervisor.spawn import ERROR_BYTES_MAX, exec_job, reset_signals

_SILENCE_SECONDS = 600.0
"""A client makes no exchange while its own output is blocked, as in `| less`."""
_POLL_SECONDS = 1.0


def run_session(launch: Launch, cgroup: Cgroup, folder: str, *, has_terminal: bool) -> None:
    """Relay the command until it exits or its client has gone. Call with all signals blocked."""
    reset_signals()
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)
    # The supervisor's lock must not outlive the supervisor.
    os.closerange(3, max(map(int, os.listdir("/proc/self/fd"))) + 1)
    os.chdir(folder)
    launch = launch.copy()
    # These apply only to the job's own command.
    launch.update({"resume": None, "notes": [], "log_copy": "", "interactive": False})
    relay: InteractiveTerminal | Pipes
    if has_terminal:
        launch["interactive"] = {"timeout_seconds": _SILENCE_SECONDS}
        relay = InteractiveTerminal(launch)
        launch["streams"] = (relay.job_fd,) * 3
    else:
        relay = Pipes(launch, _SILENCE_SECONDS)
        launch["streams"] = relay.job_fds

    while (request := relay.environment) is None:
        if not _serve(relay):
            return
    launch["argv"] = json.loads(request["argv"])
    launch["environment"] = _environment(launch, request.get("TERM"))
    error_reader, error_writer = os.pipe()
    if (pid := os.fork()) == 0:
        exec_job(launch, cgroup, launch["streams"][1], error_writer, None)
    os.close(error_writer)
    if isinstance(relay, Pipes):
        relay.process_group = pid

    while _serve(relay):
        ended_pid, status = os.waitpid(pid, os.WNOHANG)
        if ended_pid:
            error = os.read(error_reader, ERROR_BYTES_MAX).decode(errors="replace")
            relay.finish(os.waitstatus_to_exitcode(status), error)
            return
    with contextlib.suppress(OSError):
        os.killpg(pid, signal.SIGHUP)
    relay.finish(-signal.SIGHUP, "")


def _serve(relay: Relay) -> bool:
    """Wait for one event; return whether the client is still there."""
    ready, _, _ = select.select(
        relay.readers(is_stopping=False), relay.writers(), [], _POLL_SECONDS
    )
    relay.serve(ready)
    return not (relay.is_abandoned or relay.has_hung_up)


def _environment(launch: Launch, terminal_type: str | None) -> dict[str, str]:
    environment = dict(launch.get("exec_environment") or launch["environment"])
    environment["PATH"] = launch["environment"]["PATH"]  # with the wrappers of container programs
    if terminal_type:
        environment["TERM"] = terminal_type
        for name in ("PAGER", "GIT_PAGER"):  # a job without a keyboard has its pagers turned off
            if environment.get(name) == "cat":
                del environment[name]
    return environment
