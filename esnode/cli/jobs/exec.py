"""`esnode job exec`: a command or a shell inside a running job."""

import contextlib
import json
import os
import signal
import time
from collections.abc import Sequence

import click

from cluster.base import system
from esnode.base.clock import monotonic_seconds
from esnode.cli.jobs.submit.interactive import (
    FAILURES,
    STDIN,
    STDOUT,
    Client,
    Ended,
    caught_signals,
    raw_input,
    say,
    write_all,
)
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.forwarding import forwarding_session
from esnode.cli.shared.options import control_endpoint, exits_on_error, with_socket
from esnode.cli.shared.remote import is_remote
from esnode.client.routes import fetch
from esnode.jobs.supervisor.interactive import SIGNALS
from esnode.jobs.supervisor.pipes import take_pieces
from esnode.jobs.supervisor.requests import SESSIONS_MAX
from esnode.model.documents.jobs import JobTerminal
from esnode.model.job_states import Phase
from esnode.model.routes.jobs import EXEC_IN_JOB, JOB_TERMINAL
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.found_jobs import LocatedJob
from esnode.sdk.jobs.job_search import locate_job

_OPEN_SECONDS = 30.0
_OPEN_POLL_SECONDS = 0.05
_PLACEMENT_POLL_SECONDS = 2.0


@click.command(name="exec", context_settings={"allow_interspersed_args": False})
@click.argument("job")
@click.argument("command", nargs=-1, metavar="[-- COMMAND...]", type=click.UNPROCESSED)
# Docker's and Slurm's flags ask for what happens anyway.
@click.option(
    "--interactive", "--tty", "--pty", "-i", "-t", count=True, hidden=True, expose_value=False
)
@with_socket
@click.pass_context
@exits_on_error
def exec_in_job(
    ctx: click.Context, job: str, command: tuple[str, ...], socket_path: str | None
) -> None:
    """Run COMMAND, or your shell, inside your own running job, on any node.

    It has the job's GPUs, variables, directory and limits, and ends with the job. Leaving it does
    not end the job. It gets a terminal if input and output are one. Exits with COMMAND's code.

    \b
      esnode job exec train
      esnode job exec train -- nvidia-smi
      esnode job exec train -- cat /tmp/result.pt > result.pt
    """
    command = command[1:] if command[:1] == ("--",) else command
    if command and command[0].startswith("-"):
        usage = "esnode job exec [OPTIONS] JOB -- COMMAND"
        fail(f"{command[0]!r} is no command; options come first: `{usage}`", code=EXIT_USAGE)
    if not system.IS_LINUX or is_remote(ctx):
        advice = "Log in to any node, and run the command there"
        fail(f"`job exec` needs a local agent. {advice}.", code=EXIT_USAGE)
    session = forwarding_session(ctx, control_endpoint(ctx, socket_path))
    located = _once_started(session, job)
    with caught_signals() as signals_fd:
        client = _ExecClient(session, located, signals_fd)
        ctx.exit(client.run(command or (os.environ.get("SHELL") or "bash",)))


def _once_started(session: Session, text: str) -> LocatedJob:
    """Wait for the caller's job to leave the queue, so that `job exec` can follow `job submit`."""
    job = locate_job(session, text)
    is_reported = False
    while job.owner.record["phase"] in (Phase.QUEUED, Phase.HANDED) and not job.other_user:
        if not is_reported:
            is_reported = True
            say(f"waiting for {job.owner.record['name']} to start (Ctrl-C leaves it queued)")
        time.sleep(_PLACEMENT_POLL_SECONDS)
        job = locate_job(session, job.id)
    return job


class _ExecClient(Client):
    """Unlike the client of an interactive job, this never cancels the job."""

    def __init__(self, session: Session, job: LocatedJob, signals_fd: int) -> None:
        super().__init__(session, job.id, signals_fd)
        self._endpoint = job.owner.endpoint
        self._has_terminal = os.isatty(STDIN) and os.isatty(STDOUT)
        self._received = bytearray()
        self._open_at = monotonic_seconds()
        """When the session last answered, or was requested."""
        body = {"terminal": self._has_terminal}
        self._id = fetch(self._endpoint, EXEC_IN_JOB, job.id, body=body)["session"]

    def run(self, command: Sequence[str]) -> int:
        """Return the exit code."""
        request = {"argv": json.dumps(command)}
        if self._has_terminal:
            request["TERM"] = os.environ.get("TERM", "")
        try:
            while not (reply := self._exchange())["is_open"]:
                self._end_if_over(reply)
                self._pause(_OPEN_POLL_SECONDS)
            self._is_open = True
            with raw_input() if self._has_terminal else contextlib.nullcontext():
                self.relay(json.dumps(request).encode() + b"\n")
        except Ended as ended:
            if str(ended):
                say(str(ended))
            return ended.code
        except OSError:  # this terminal has hung up, or the output's reader has exited
            self._hang_up()
        return 128 + signal.SIGHUP

    def _end_if_over(self, reply: JobTerminal) -> None:
        super()._end_if_over(reply)
        if reply["is_open"]:
            self._open_at = monotonic_seconds()
        elif reply["phase"] != Phase.RUNNING:
            raise Ended(EXIT_DEGRADED, f"the job was stopped: {reply['reason'] or 'it is queued'}")
        elif monotonic_seconds() - self._open_at > _OPEN_SECONDS:
            cause = "was restarted or moved, or whose node has a full state disk"
            if not self._is_open:
                cause = f"is restarting, or already runs {SESSIONS_MAX} such commands"
            raise Ended(EXIT_DEGRADED, f"no answer from the job, which {cause}; try again")

    def _warn_of_limit(self, reply: JobTerminal) -> None:
        if self._has_terminal:
            super()._warn_of_limit(reply)

    def _lost_connection(self) -> str:
        return f"lost the connection to job {self._job_id}"

    def _request(self) -> dict[str, object]:
        is_closed = self._is_input_closed and not self._input
        return super()._request() | {"session": self._id, "is_input_closed": is_closed}

    def _size(self) -> os.terminal_size:
        return super()._size() if self._has_terminal else os.terminal_size((0, 0))

    def _write(self, output: bytes) -> None:
        if self._has_terminal:
            super()._write(output)
            return
        self._received += output
        for stream, data in take_pieces(self._received):
            write_all(stream, data)

    def _end_input(self) -> None:
        self._is_input_closed = True
        if self._has_terminal:
            super()._end_input()

    def _handle_signal(self, number: signal.Signals) -> None:
        name = number.name.removeprefix("SIG")
        if self._is_open and name in SIGNALS:
            self._signals.append(name)
        elif number != signal.SIGWINCH:
            self._hang_up()
            raise Ended(128 + number)

    def _hang_up(self) -> None:
        with contextlib.suppress(*FAILURES):  # a silent client's session ends by itself
            body = {"session": self._id, "signal": "HUP"}
            fetch(self._endpoint, JOB_TERMINAL, self._job_id, body=body)
