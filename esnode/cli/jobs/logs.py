"""``esnode job logs``: the output of all attempts of a job, merged from the nodes that ran it.

Each node stores only the output that the job wrote there. A job's *epoch* rises whenever it changes
nodes, so sorting the nodes' sections by epoch restores the order. The *owner* is the node that has
the job now, and a job is in phase ``gone`` on a node that it has left.
"""

import sys
import time
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import click

from esnode.cli.jobs.routing import locate_job, with_routing
from esnode.cli.shared.interrupts import until_interrupted
from esnode.cli.shared.options import exits_on_error, note
from esnode.cli.shared.params import SIZE
from esnode.jobs.model.log_epochs import split_epochs
from esnode.model.job_states import JobState, Phase
from esnode.model.routes.jobs import JOB_LOGS
from esnode.sdk.jobs.found_jobs import JobNode
from esnode.sdk.jobs.jobs import fetch_job, fetch_trace, location_hint
from esnode.views.text.jobs.table import format_state
from esnode.views.text.text import one_line

if TYPE_CHECKING:
    from esnode.model.documents.jobs import JobLogs
    from esnode.model.routes.route import Query

SCHEMA = "esnode.job_logs/"
FOLLOW_SECONDS = 0.3
TAIL_BYTES = 64 * 1024
_EVERYTHING = 10**17
"""A count of lines or bytes that exceeds any log."""


def _line_count(ctx: click.Context, option: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    if text.lower() == "all":
        return _EVERYTHING
    if not text.isdecimal() or len(text) > 17:
        raise click.BadParameter(f"{text!r} is neither a number of lines nor 'all'")
    return int(text)


@click.command()
@click.argument("job")
@click.option("-f", "--follow", "is_following", is_flag=True, help="Follow until the job ends.")
@click.option(
    "--tail", "tail_lines", metavar="N|all", callback=_line_count, help="Print the last N lines."
)
@click.option(
    "-n",
    "count",
    metavar="N",
    help="Print the last N lines, like --tail. With a unit, such as 4KiB: like --bytes.",
)
@click.option(
    "-c",
    "--bytes",
    "tail_bytes",
    type=SIZE,
    metavar="SIZE",
    default=TAIL_BYTES,
    show_default=True,
    help="Print the last N bytes, unless --tail is given.",
)
@with_routing
@click.pass_context
@exits_on_error
def logs(
    ctx: click.Context,
    job: str,
    tail_bytes: int,
    socket_path: str | None,
    *,
    is_following: bool,
    tail_lines: int | None = None,
    count: str | None = None,
) -> None:
    """Print the stdout and stderr of JOB, from all attempts on all nodes.

    \b
      esnode job logs train --tail 20 --follow
      esnode job logs train --tail all > train.log

    A line marks each place where output was deleted.
    """
    if count is not None and tail_lines is None:
        option = next(param for param in ctx.command.params if param.name == "count")
        if count.isdecimal() or count.lower() == "all":
            tail_lines = _line_count(ctx, option, count)
        else:
            tail_bytes = click.types.convert_type(SIZE).convert(count, option, ctx)
    located = locate_job(ctx, socket_path, job, with_history=True)
    reader = _Reader(located.id)
    with until_interrupted():
        if tail_lines is None:
            data = reader.read(located.nodes, tail_bytes).encode()
            if len(data) >= tail_bytes == TAIL_BYTES:
                note("note: showing the last 64 KiB; `--tail all` prints everything")
            _print(data[max(0, len(data) - tail_bytes) :].decode(errors="replace"))
        elif tail_lines == _EVERYTHING and located.owner.record["epoch"] == 1:
            # One node has the whole log, which may be larger than this machine's memory.
            for text in reader.chunks(located.owner, _EVERYTHING):
                _print(text)
        else:
            _print(reader.last_lines(located.nodes, tail_lines))
        if located.lost_nodes:
            nodes = one_line(", ".join(located.lost_nodes))
            note(f"note: output from {nodes} is missing: the node is down or was removed")
        elif located.unreachable and located.owner.record["epoch"] > 1:
            note(f"note: output may be missing from {located.unreachable}")
        # Poll the owner while the job is live there. Otherwise it has migrated, so locate it again.
        while is_following and reader.last["phase"] != Phase.ENDED:
            time.sleep(FOLLOW_SECONDS)
            if reader.last["is_live"]:
                _print(reader.read([located.owner]))
                continue
            before = located
            located = locate_job(ctx, socket_path, located.id, with_history=True)
            _print(reader.read(located.nodes))
            if (
                located.owner.record == before.owner.record
                and located.owner.record["phase"] == Phase.GONE
            ):
                break  # no other node knows the job
        if reader.last["phase"] == Phase.GONE and reader.last["to_node"]:
            where = location_hint(
                fetch_trace(located.owner.endpoint, located.id), f"esnode job logs {located.id}"
            )
            note(f"the job {where}; each node stores only its own part of the log")
        elif reader.last["phase"] == Phase.QUEUED and not any(reader.cursors.values()):
            note("The job is queued and has no output yet.")
        elif is_following:
            _note_failure(located.owner, located.id)


def _note_failure(node: JobNode, job_id: str) -> None:
    """The exit code stays 0, as scripts expect; `job wait` exits with the job's result."""
    job = fetch_job(node.endpoint, job_id)
    if job["result"] not in (None, JobState.SUCCEEDED):
        note(one_line(f"{job['name']}: {format_state(job, '{}, {}')}"))


class _Reader:
    """Reads a job's log from several nodes, and remembers how far it has read on each."""

    def __init__(self, job_id: str) -> None:
        self._job_id = job_id
        self._deleted: set[str] = set()
        """The nodes whose logs were reported as deleted."""
        self.cursors: dict[str, str] = {}
        self.last: JobLogs
        """The latest response, which is the owner's."""

    def read(self, nodes: Sequence[JobNode], tail_bytes: int = _EVERYTHING) -> str:
        """Return unread output in the order written. Only the owner (last node) must respond."""
        from esnode.client import AgentRefused, AgentUnreachable

        sections = []
        for node in nodes:
            try:
                sections += self._read_node(node, tail_bytes)
            except (AgentRefused, AgentUnreachable) as error:
                if node is nodes[-1]:
                    raise
                note(f"note: output from {node.name} is missing: {error}")
        return "".join(text for _, text in sorted(sections, key=lambda section: section[0]))

    def last_lines(self, nodes: Sequence[JobNode], count: int) -> str:
        """Return the last lines, reading a larger window until it holds enough of them."""
        # Start with a guess of 100 bytes for each line.
        window = min(_EVERYTHING, TAIL_BYTES + 100 * count)
        while True:
            self.cursors.clear()
            data = self.read(nodes, window).encode()
            # Further back, one node's window may end before another node's begins.
            reliable = data[-(window // 2) :]
            lines = reliable.splitlines(keepends=True)
            if len(lines) > count or reliable == data:
                return b"".join(lines[max(0, len(lines) - count) :]).decode()
            window *= 8

    def _read_node(self, node: JobNode, tail_bytes: int) -> list[tuple[int, str]]:
        """Return a node's unread output as (epoch, text) sections."""
        text = "".join(self.chunks(node, tail_bytes))
        return split_epochs(text, self.last.get("epoch", 0))

    def chunks(self, node: JobNode, tail_bytes: int) -> Iterator[str]:
        """Yield a node's unread output."""
        from esnode.client.routes import fetch

        key = node.node_id if node.is_remote else "local"
        while True:
            cursor = self.cursors.get(key)
            query: Query = {"cursor": cursor} if cursor else {"tail": tail_bytes}
            self.last = fetch(node.endpoint, JOB_LOGS, self._job_id, query=query)
            if self.last.get("are_files_deleted") and key not in self._deleted:
                self._deleted.add(key)
                place = f" on {node.name}" if node.name else ""
                note(f"note: the job's logs{place} were deleted")
            self.cursors[key] = self.last["cursor"]
            if self.last["has_gap"]:  # the job writes faster than its log is read
                note("--- some output is gone: it was rotated away ---")
            yield self.last["text"]
            if self.last["has_gap"] or not self.last["is_more"]:
                return


def _print(text: str) -> None:
    sys.stdout.write(text)
    sys.stdout.flush()
