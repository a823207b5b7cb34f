"""Changes to many jobs at once: `job cancel` with a selection, and `job priority`."""

import json
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

import click

from cluster.base import system
from esnode.cli.job._secrets import without_values
from esnode.cli.job.routing import with_routing
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_UNREACHABLE, EXIT_USAGE, fail
from esnode.cli.shared.exits import exit_code
from esnode.cli.shared.forwarding import forwarding_session
from esnode.cli.shared.options import Command, control_endpoint, exits_on_error, note
from esnode.cli.shared.text import echo, one_line, progress_line
from esnode.inputs.errors import shortened_list
from esnode.readings._job_states import LIVE_PHASES, Phase
from esnode.readings._routes.jobs import SET_JOB_PRIORITY, STOP_JOB
from esnode.readings.schemas._jobs import JobDocument
from esnode.sdk._base.errors import EsnodeError, NotAllowed, Unreachable, translated
from esnode.sdk._work.job_search import LocatedJob, locate_job

if TYPE_CHECKING:
    from esnode.sdk._base.session import Session

_STATES = {"queued": "queued", "pending": "queued", "running": "running"}
_MOVING_SECONDS = 1.0
"""The wait before a job that was moving between nodes is looked up again."""
_ERRORS_SHOWN = 5


class Selector(NamedTuple):
    """The jobs that a command's arguments and options name."""

    names: Sequence[str]
    users: Sequence[str]
    is_own: bool
    state: str | None
    is_dry_run: bool

    @property
    def is_bulk(self) -> bool:
        """Whether the jobs are selected by more than their exact names or IDs."""
        from esnode.sdk._work.job_selection import is_pattern

        return bool(self.users or self.is_own or self.state or any(map(is_pattern, self.names)))


def with_selection(command: Command) -> Command:
    """Add the options that select many jobs."""
    options = (
        click.option("--me", "is_own", is_flag=True, help="Select your own jobs."),
        click.option(
            "--user", "-u", "users", multiple=True, metavar="USER,...", help="Select users' jobs."
        ),
        click.option("--dry-run", is_flag=True, help="List the jobs, and change nothing."),
    )
    for option in reversed(options):
        command = option(command)
    return command


state_option = click.option(
    "--state",
    "-t",
    type=click.Choice(list(_STATES), case_sensitive=False),
    metavar="queued|running",
    help="Select the jobs in this state.",
)


@click.command()
@click.argument("value", type=click.IntRange(0, 9), metavar="0..9")
@click.argument("jobs", nargs=-1, metavar="[JOB]...")
@with_selection
@click.option("--json", "as_json", is_flag=True, help="Print one JSON document per job.")
@with_routing
@click.pass_context
@exits_on_error
def priority(
    ctx: click.Context,
    value: int,
    jobs: tuple[str, ...],
    users: tuple[str, ...],
    socket_path: str | None,
    *,
    is_own: bool,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Change the priority of queued jobs, on any node. 9 is highest, and 4 the default.

    JOB may be a pattern, which selects among your own jobs unless --user is given.

    \b
      esnode job priority 6 thesis
      esnode job priority 2 'sweep*'
    """
    from esnode._fetch import fetch

    def send(job: LocatedJob) -> JobDocument:
        return fetch(job.owner.endpoint, SET_JOB_PRIORITY, job.id, body={"priority": value})

    selector = Selector(jobs, users, is_own, None, dry_run)
    if selector.is_bulk:
        selector = selector._replace(state="queued")
    _change(ctx, socket_path, selector, send, f"set to priority {value}", as_json=as_json)


def cancel_many(
    ctx: click.Context, socket_path: str | None, selector: Selector, reason: str, *, as_json: bool
) -> None:
    """Cancel the selected jobs."""
    from esnode._fetch import fetch

    def send(job: LocatedJob) -> JobDocument:
        body = {"purpose": "cancel", "reason": reason}
        return fetch(job.owner.endpoint, STOP_JOB, job.id, body=body)

    _change(ctx, socket_path, selector, send, "cancelled", as_json=as_json)


def _change(
    ctx: click.Context,
    socket_path: str | None,
    selector: Selector,
    send: Callable[[LocatedJob], JobDocument],
    outcome: str,
    *,
    as_json: bool,
) -> None:
    """Send a request for every selected job, even if some fail, and print the result."""
    session = forwarding_session(ctx, control_endpoint(ctx, socket_path))
    jobs, code = _selected(session, selector)
    if selector.is_dry_run:
        for job in jobs:
            record = job.owner.record
            line = f"job {job.id} ({record['name']}, {record['phase']}) would be {outcome}"
            echo(json.dumps({"id": job.id, "name": record["name"]}) if as_json else one_line(line))
        ctx.exit(code)
    changed_count = 0
    warnings: Counter[str] = Counter()
    sender = _Sender(session, send, selector)
    with progress_line() as show:
        for done_count, job in enumerate(jobs):
            if not (as_json and sys.stdout.isatty()):  # the documents then show the progress
                show(f"{len(jobs) - done_count:,} of {len(jobs):,} jobs left")
            if (document := sender.change(job)) is None:
                continue
            changed_count += 1
            if warning := document.get("stop_warning"):
                warnings[warning] += 1
            if as_json:
                echo(json.dumps(without_values(document)))
    for text, count in warnings.items():
        note(f"warning: {count} of the jobs: {one_line(text)}")
    # A request with an unknown outcome matters more than a refused one.
    errors = sorted(sender.errors, key=lambda error: not isinstance(error, Unreachable))
    for failure in errors[:_ERRORS_SHOWN]:
        note(f"esnode: {failure}")
    if skipped := sender.skipped_counts:
        nodes = shortened_list([node or "this node" for node in skipped])
        note(f"esnode: skipped {skipped.total():,} more on {nodes}; run the command again")
    if not as_json:
        summary = f"{changed_count} {'job' if changed_count == 1 else 'jobs'} {outcome}"
        if unconfirmed_count := sum(isinstance(error, Unreachable) for error in errors):
            summary += f", {unconfirmed_count} unconfirmed"
        if failed_count := len(errors) - unconfirmed_count + skipped.total():
            summary += f", and {failed_count} not"
        echo(summary)
    if skipped:
        code = EXIT_UNREACHABLE
    ctx.exit(code or (exit_code(errors[0]) if errors else 0))


@dataclass
class _Sender:
    """Sends each job's request, but none to a node that has failed to answer one."""

    session: "Session"
    send: Callable[[LocatedJob], JobDocument]
    selector: Selector
    errors: list[EsnodeError] = field(default_factory=list)
    skipped_counts: Counter[str] = field(default_factory=Counter)
    """By node name."""
    _silent_nodes: set[str] = field(default_factory=set)
    _is_local_agent_silent: bool = False
    """That agent forwards the requests for all other nodes."""

    def change(self, job: LocatedJob) -> JobDocument | None:
        """Return the job's new document, or None if no change was confirmed."""
        if self._is_local_agent_silent or job.owner.name in self._silent_nodes:
            self.skipped_counts[job.owner.name] += 1
            return None
        try:
            return self._send_where_it_is(job)
        except EsnodeError as error:
            self.errors.append(error)
            return None

    def _send_where_it_is(self, job: LocatedJob) -> JobDocument | None:
        """Send a request, and again if the job has moved; None if it is no longer selected."""
        try:
            return self._send(job)
        except NotAllowed:
            raise
        except EsnodeError as error:
            first_error = error
        if (moved := self._locate(job)) is None:
            raise first_error
        phase = moved.owner.record["phase"]
        has_started = self.selector.state in ("queued", "pending") and phase in LIVE_PHASES
        if self.selector.is_bulk and (phase == Phase.ENDED or has_started):
            if isinstance(first_error, Unreachable):  # the request may have caused that
                raise first_error
            return None
        if phase in (Phase.HANDED, Phase.GONE):
            time.sleep(_MOVING_SECONDS)
            moved = self._locate(job)
        elif moved.owner.name in ("", job.owner.name):
            raise first_error
        if moved is None:
            raise first_error
        return self._send(moved)

    def _send(self, job: LocatedJob) -> JobDocument:
        try:
            with translated():
                return self.send(job)
        except Unreachable as error:
            self._silent_nodes.add(job.owner.name)
            raise Unreachable(f"job {job.id}: {error}") from error

    def _locate(self, job: LocatedJob) -> LocatedJob | None:
        """Return None if the search fails, because the error of the request itself says more."""
        from esnode.client import AgentRefused, AgentUnreachable

        try:
            return locate_job(self.session, job.id)
        except (AgentRefused, EsnodeError):
            return None
        except AgentUnreachable:  # a search asks only the local agent
            self._is_local_agent_silent = True
            return None


def _selected(session: "Session", selector: Selector) -> tuple[list[LocatedJob], int]:
    """Return the jobs, and the exit code that applies even if all of them are changed."""
    from esnode.sdk._work.job_selection import select_jobs

    if not selector.is_bulk:
        if not selector.names:
            fail("no job given: name a JOB or a pattern, or pass --me", code=EXIT_USAGE)
        return [locate_job(session, name) for name in selector.names], 0
    users = {word.strip() for text in selector.users for word in text.split(",")} - {""}
    if selector.users and not users:
        fail("--user is empty: name a user", code=EXIT_USAGE)
    if selector.is_own or not users:
        users.add(system.user_name())
    states = [_STATES[selector.state.lower()]] if selector.state else []
    selection = select_jobs(session, selector.names, users, states)
    if selection.unreachable:
        note(f"esnode: jobs on {', '.join(selection.unreachable)} are left out: no answer")
    if not selection.jobs:
        kind = states[0] if states else "queued or running"
        named = f" named {' or '.join(selector.names)}" if selector.names else ""
        problem = f"no {kind} job{named} belongs to {' or '.join(sorted(users))}"
        if selection.unreachable:
            fail(f"{problem} on the nodes that answered", code=EXIT_UNREACHABLE)
        fail(problem, code=EXIT_DEGRADED)
    return [job.located for job in selection.jobs], EXIT_UNREACHABLE if selection.unreachable else 0
