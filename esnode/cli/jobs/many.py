"""Changes to many jobs at once: `job cancel` with a selection, `job priority` and `job time`."""

import json
import shlex
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from cluster.base import system
from esnode.base.inputs.errors import BadValue, shortened, shortened_list
from esnode.base.text import duration, exact_duration
from esnode.cli.jobs.routing import with_routing
from esnode.cli.jobs.submit.secrets import without_values
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_UNREACHABLE, EXIT_USAGE, fail
from esnode.cli.shared.exits import exit_code
from esnode.cli.shared.forwarding import forwarding_session
from esnode.cli.shared.options import control_endpoint, exits_on_error, note
from esnode.cli.shared.text import echo, progress_line
from esnode.jobs.model.name_patterns import is_pattern
from esnode.jobs.model.time_limits import parse_time_limit
from esnode.model.documents.jobs import JobDocument
from esnode.model.job_states import LIVE_PHASES, Phase
from esnode.model.routes.jobs import CHANGE_JOBS, SET_JOB_PRIORITY, SET_JOB_TIME_LIMIT, STOP_JOB
from esnode.sdk.base.errors import EsnodeError, NotAllowed, Unreachable, translated
from esnode.sdk.jobs.found_jobs import JobNode, LocatedJob
from esnode.sdk.jobs.job_search import locate_for_change, locate_job
from esnode.sdk.jobs.jobs import fetch_job, user_of
from esnode.views.text.text import one_line

if TYPE_CHECKING:
    from esnode.sdk.base.session import Session

_STATES = {
    "queued": "queued",
    "pending": "queued",
    "pd": "queued",
    "running": "running",
    "r": "running",
    "stopped": "stopped",
}
_MOVING_SECONDS = 1.0
"""The wait before a job that was moving between nodes is looked up again."""
_ERRORS_SHOWN = 5
_BULK_SECONDS = 30.0


class Selector(NamedTuple):
    """The jobs that a command's arguments and options name."""

    names: Sequence[str]
    users: Sequence[str]
    is_own: bool
    state: str | None
    is_dry_run: bool

    @property
    def wanted_state(self) -> str | None:
        """`queued`, `running` or `stopped`; None for the first two."""
        return _STATES[self.state.lower()] if self.state else None

    @property
    def is_bulk(self) -> bool:
        """Whether the jobs are selected by more than their exact names or IDs."""
        return bool(self.users or self.is_own or self.state or any(map(is_pattern, self.names)))


def with_selection[Command: Callable[..., Any]](command: Command) -> Command:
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
    metavar="queued|running|stopped",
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
    from esnode.client.routes import fetch

    def send(job: LocatedJob) -> JobDocument:
        return fetch(job.owner.endpoint, SET_JOB_PRIORITY, job.id, body={"priority": value})

    selector = Selector(jobs, users, is_own, None, dry_run)
    if selector.is_bulk:
        selector = selector._replace(state="queued")
    outcome = f"set to priority {value}"
    change_jobs(
        ctx, socket_path, selector, send, outcome, as_json=as_json, bulk={"priority": value}
    )


@click.command(name="time")
@click.argument("limit", metavar="[+]DURATION")
@click.argument("jobs", nargs=-1, metavar="[JOB]...")
@with_selection
@click.option("--json", "as_json", is_flag=True, help="Print one JSON document per job.")
@with_routing
@click.pass_context
@exits_on_error
def time_limit(
    ctx: click.Context,
    limit: str,
    jobs: tuple[str, ...],
    users: tuple[str, ...],
    socket_path: str | None,
    *,
    is_own: bool,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Set or extend the time limit of queued or running jobs, on any node.

    DURATION is the whole run time, or with + the time to add. `esnode job limits` shows your
    maximum. A job that started ahead of a larger one must still end in time for it.

    \b
      esnode job time +2h train
      esnode job time 30m 'sweep*'
      esnode job time unlimited train
    """
    from esnode.client.routes import fetch

    is_added = limit.startswith("+")
    example = "The duration comes first: `esnode job time 2:00:00 JOB` or `esnode job time +2h JOB`"
    try:
        seconds = parse_time_limit(limit.removeprefix("+"))
    except BadValue as error:
        fail(f"DURATION: {shortened(limit)!r} {error}. {example}", code=EXIT_USAGE)
    if is_added and not seconds:
        fail(f"DURATION: {shortened(limit)!r} adds no time. {example}", code=EXIT_USAGE)
    body = {"seconds": seconds, "is_added": is_added}
    selector = Selector(jobs, users, is_own, None, dry_run)

    def send(job: LocatedJob) -> JobDocument:
        document = fetch(job.owner.endpoint, SET_JOB_TIME_LIMIT, job.id, body=body)
        if (left := document.get("time_left_seconds")) and not (as_json or selector.is_bulk):
            note(f"{document['name']} has {duration(left)} left")
        return document

    outcome = f"{'extended by' if is_added else 'limited to'} {exact_duration(seconds)}"
    outcome = outcome if seconds else "set to run without a limit"
    change_jobs(
        ctx, socket_path, selector, send, outcome, as_json=as_json, bulk={"time_limit": body}
    )


def cancel_many(
    ctx: click.Context, socket_path: str | None, selector: Selector, reason: str, *, as_json: bool
) -> None:
    """Cancel the selected jobs."""
    from esnode.client.routes import fetch

    def send(job: LocatedJob) -> JobDocument:
        body = {"purpose": "cancel", "reason": reason}
        return fetch(job.owner.endpoint, STOP_JOB, job.id, body=body)

    change_jobs(
        ctx, socket_path, selector, send, "cancelled", as_json=as_json, bulk={"cancel": reason}
    )


@contextmanager
def all_or_none(names: Sequence[str], outcome: str) -> Iterator[None]:
    """Say that a failed search for one of several jobs has left the others unchanged too."""
    try:
        yield
    except EsnodeError as error:
        if len(names) < 2:
            raise
        fail(*error.lines, f"no job was {outcome}", code=exit_code(error))


def change_jobs(
    ctx: click.Context,
    socket_path: str | None,
    selector: Selector,
    send: Callable[[LocatedJob], JobDocument],
    outcome: str,
    *,
    as_json: bool,
    bulk: Mapping[str, object] | None = None,
) -> None:
    """Change every selected job, even if some fail, and print the result.

    `bulk` is the change in a request for many jobs. `send` serves the jobs that such a request has
    not changed: those that have moved, and those that refuse.
    """
    session = forwarding_session(ctx, control_endpoint(ctx, socket_path))
    jobs, code = _selected(session, selector, outcome)
    if selector.is_dry_run:
        for job in jobs:
            record = job.owner.record
            line = f"job {job.id} ({record['name']}, {record['phase']}) would be {outcome}"
            echo(json.dumps({"id": job.id, "name": record["name"]}) if as_json else one_line(line))
        ctx.exit(code)
    sender = Sender(session, send, selector)
    changed = sender.change_by_node(jobs, bulk) if bulk and selector.is_bulk else {}
    for job_id, node in changed.items() if as_json else ():
        echo(json.dumps(without_values(fetch_job(node.endpoint, job_id))))
    jobs = [job for job in jobs if job.id not in changed and job.id not in sender.unconfirmed]
    changed_count = len(changed)
    with progress_line() as show:
        for done_count, job in enumerate(jobs):
            # On a terminal, the documents themselves show the progress.
            if selector.is_bulk and not (as_json and sys.stdout.isatty()):
                show(f"{len(jobs) - done_count:,} of {len(jobs):,} jobs left")
            if (document := sender.change(job)) is None:
                continue
            changed_count += 1
            if warning := document.get("stop_warning"):
                sender.warnings[warning] += 1
            if as_json:
                echo(json.dumps(without_values(document)))
    # After a failure, another search could wait for a silent node again.
    if bulk and "cancel" in bulk and not (code or sender.errors):
        _note_stopped_jobs(session, selector)
    _exit_with_summary(ctx, sender, changed_count, outcome, code, as_json=as_json)


def _exit_with_summary(
    ctx: click.Context,
    sender: Sender,
    changed_count: int,
    outcome: str,
    code: int,
    *,
    as_json: bool,
) -> None:
    for text, count in sender.warnings.items():
        note(f"warning: {count} of the jobs: {one_line(text)}")
    # A request with an unknown outcome matters more than a refused one.
    errors = sorted(
        sender.errors,
        key=lambda error: (not _is_unconfirmed(error), not isinstance(error, Unreachable)),
    )
    for failure in list(dict.fromkeys(map(str, errors)))[:_ERRORS_SHOWN]:
        note(f"esnode: {failure}")
    if skipped := sender.skipped_counts:
        nodes = shortened_list([node or "this node" for node in skipped])
        note(f"esnode: skipped {skipped.total():,} more on {nodes}; run the command again")
    if not as_json:
        summary = f"{changed_count} {'job' if changed_count == 1 else 'jobs'} {outcome}"
        if unconfirmed_count := sum(map(_is_unconfirmed, errors)):
            summary += f", {unconfirmed_count} unconfirmed"
        if failed_count := len(errors) - unconfirmed_count + skipped.total():
            summary += f", and {failed_count} not"
        echo(summary)
    if skipped:
        code = EXIT_UNREACHABLE
    ctx.exit(code or (exit_code(errors[0]) if errors else 0))


def _is_unconfirmed(error: BaseException | None) -> bool:
    """Whether a request may have taken effect although it failed."""
    from esnode.client import AgentRefused, AgentStopped

    if not isinstance(error, Unreachable):
        return False
    while isinstance(error, Unreachable):
        error = error.__cause__
    if isinstance(error, AgentRefused):  # a proxy's error or an unreadable answer proves nothing
        return error.status != 404 and error.code != "starting"
    return not isinstance(error, AgentStopped)


@dataclass
class Sender:
    """Sends each job's request, but none to a node that has failed to answer one."""

    session: Session
    send: Callable[[LocatedJob], JobDocument]
    selector: Selector
    errors: list[EsnodeError] = field(default_factory=list)
    skipped_counts: Counter[str] = field(default_factory=Counter)
    """By node name."""
    warnings: Counter[str] = field(default_factory=Counter)
    unconfirmed: set[str] = field(default_factory=set)
    """The jobs of a request for many that got no answer."""
    _silent_nodes: set[str] = field(default_factory=set)
    _is_local_agent_silent: bool = False
    """That agent forwards the requests for all other nodes."""

    def change_by_node(
        self, jobs: Sequence[LocatedJob], change: Mapping[str, object]
    ) -> dict[str, JobNode]:
        """Send one request for each node and user; return the changed jobs' nodes, by job ID."""
        from esnode.client.routes import fetch

        changed: dict[str, JobNode] = {}
        for state, batch in _batches(
            jobs, self.selector.wanted_state, is_cancel="cancel" in change
        ):
            node = batch[0].owner
            if self._is_local_agent_silent or node.name in self._silent_nodes:
                continue
            body = {"names": list(self.selector.names), "state": state, **change}
            try:
                with translated():
                    result = fetch(
                        node.endpoint,
                        CHANGE_JOBS,
                        batch[0].id,
                        body=body,
                        timeout_seconds=_BULK_SECONDS,
                    )
            except EsnodeError as error:
                if not _is_unconfirmed(error):
                    continue  # each job's own request then works, or gives the reason
                self._silent_nodes.add(node.name)
                self._locate(batch[0])  # finds out whether the local agent still answers
                self.unconfirmed |= {job.id for job in batch}
                self.errors += [error] * len(batch)
                continue
            changed |= dict.fromkeys(result["changed"], node)
            if result["stop_warning"]:
                self.warnings[result["stop_warning"]] += len(result["changed"])
        return changed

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
        has_started = self.selector.wanted_state == "queued" and phase in LIVE_PHASES
        if self.selector.wanted_state == "stopped":  # such a job moves only after a resume
            raise first_error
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
        except AgentRefused, EsnodeError:
            return None
        except AgentUnreachable:  # a search asks only the local agent
            self._is_local_agent_silent = True
            return None


def _batches(
    jobs: Sequence[LocatedJob], state: str | None, *, is_cancel: bool
) -> list[tuple[str | None, list[LocatedJob]]]:
    """Group jobs into requests, each with the state that it selects. Queued jobs come first."""
    groups: dict[tuple[str, str], list[LocatedJob]] = {}
    for job in jobs:
        groups.setdefault((job.owner.name, user_of(job.owner.record)), []).append(job)
    queues = [
        queued
        for group in groups.values()
        if (queued := [job for job in group if job.owner.record["phase"] == Phase.QUEUED])
    ]
    if state or not is_cancel or len(queues) < 2:
        return [(state, group) for group in groups.values()]
    # One node's queued jobs would take the GPUs that the request to another node frees.
    rests = (
        [job for job in group if job.owner.record["phase"] != Phase.QUEUED]
        for group in groups.values()
    )
    return [*(("queued", queued) for queued in queues), *((None, rest) for rest in rests if rest)]


def _selected(session: Session, selector: Selector, outcome: str) -> tuple[list[LocatedJob], int]:
    """Return the jobs, and the exit code that applies even if all of them are changed."""
    from esnode.sdk.jobs.job_selection import select_jobs

    if not selector.is_bulk:
        if not selector.names:
            fail("no job given: name a JOB or a pattern, or pass --me", code=EXIT_USAGE)
        with all_or_none(selector.names, outcome):
            jobs = [locate_for_change(session, name) for name in selector.names]
        # A job that is named twice must not get its time added twice.
        return list({job.id: job for job in jobs}.values()), 0
    users = _users_of(selector)
    selection = select_jobs(session, selector.names, users, selector.wanted_state)
    if selection.unreachable:
        note(f"esnode: jobs on {', '.join(selection.unreachable)} are left out: no answer")
    if not selection.jobs:
        kind = selector.wanted_state or "queued or running"
        named = f" named {' or '.join(selector.names)}" if selector.names else ""
        problem = f"no {kind} job{named} belongs to {' or '.join(sorted(users))}"
        if selection.unreachable:
            fail(f"{problem} on the nodes that answered", code=EXIT_UNREACHABLE)
        if outcome == "cancelled":
            _note_stopped_jobs(session, selector)
        fail(problem, code=EXIT_DEGRADED)
    return [job.located for job in selection.jobs], EXIT_UNREACHABLE if selection.unreachable else 0


def _users_of(selector: Selector) -> set[str]:
    users = {word.strip() for text in selector.users for word in text.split(",")} - {""}
    if selector.users and not users:
        fail("--user is empty: name a user", code=EXIT_USAGE)
    if selector.is_own or not users:
        users.add(system.user_name())
    return users


def _note_stopped_jobs(session: Session, selector: Selector) -> None:
    from esnode.sdk.jobs.job_selection import select_jobs

    if selector.state or not selector.is_bulk:
        return
    users = _users_of(selector)
    count = 0
    with suppress(EsnodeError), translated():  # a note must not change the command's result
        count = len(select_jobs(session, selector.names, users, "stopped").jobs)
    if count:
        whose = ("--user", ",".join(sorted(users))) if selector.users else ()
        words = shlex.join(("--state", "stopped", *whose, *selector.names))
        jobs = "job remains" if count == 1 else "jobs remain"
        note(f"note: {count:,} resumable {jobs}; cancel with `esnode job cancel {words}`")
