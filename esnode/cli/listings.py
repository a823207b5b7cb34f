"""`esnode nodes`, `racks`, `jobs` and `gpus`: the whole cluster, or a standalone node."""

import json
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from cluster.base import system
from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.ranges import expand_names
from esnode.cli.jobs.client import fetch_jobs
from esnode.cli.jobs.cluster_jobs import job_table
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.options import (
    control_endpoint,
    exits_on_error,
    note,
    query_endpoint,
    with_socket,
)
from esnode.cli.shared.table_options import usage_errors, with_table_options
from esnode.cli.shared.text import echo, terminal_width
from esnode.cli.watch import refresh
from esnode.jobs.model.list_filter import parse_states
from esnode.model.documents.gpus import ClusterGpus, GpuRow
from esnode.model.documents.jobs import AnyJob, ClusterJobList, NodeJobList
from esnode.model.job_states import FAILED_GPU_STATES, GpuAvailability
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.model.routes.jobs import CLUSTER_GPUS, CLUSTER_JOBS
from esnode.model.routes.route import Query
from esnode.sdk.base.errors import parsing_response
from esnode.sdk.base.nodes import shown_node_name
from esnode.sdk.jobs.job_filter import JobFilter
from esnode.sdk.jobs.jobs import fetch_cluster_jobs
from esnode.views.text.free_gpus import availability_lines
from esnode.views.text.gpus import CLUSTER_GPU_COLUMNS, missing_gpus
from esnode.views.text.jobs.table import job_state, last_known_state, missing_jobs, speed_notes
from esnode.views.text.tables import fields
from esnode.views.text.tables.filter import parse_filter, parse_order, sort_rows
from esnode.views.text.tables.table import TableStyle, lay_out, with_left_out
from esnode.views.text.text import one_line

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint
    from esnode.model.documents.status import NodeStatus
    from esnode.views.text.tables.columns import Column


_TIMEOUT_SECONDS = 35.0
"""The agent waits 15 s for its peers, and another request may be ahead of this one."""
_REFRESH_SECONDS = 2.0
_NO_OPEN_JOBS = "queued or running jobs (--all includes finished jobs)"
_STANDALONE_COLUMNS = (
    fields.text("NODE", "name"),
    fields.text("STATE", "state"),
    fields.numeric("GPUS", "gpu_count"),
    fields.draw_column(),
)
_with_watch = click.option("--watch", "-w", "is_watching", is_flag=True, help="Refresh every 2 s.")


@click.command()
@click.argument("node", required=False)
@click.option("--rack", metavar="RACK", help="Only the nodes of this rack.")
@_with_watch
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.cluster_status/1).")
@with_table_options
@click.pass_context
@exits_on_error
def nodes(
    ctx: click.Context,
    /,
    as_json: bool,
    *,
    node: str | None = None,
    rack: str | None = None,
    is_watching: bool = False,
    **table_options: Any,
) -> None:
    """List the nodes of the cluster, or show NODE in full.

    `-o wide` adds addresses and IDs. Outside a cluster, lists this node; its JSON is then that of
    `esnode status`.

    \b
    esnode nodes
    esnode nodes gpu-05
    esnode nodes --filter 'state!=alive' --sort -draw
    """
    from cluster.base.ids import parse_rack
    from esnode.client import AgentRefused
    from esnode.client.routes import fetch
    from esnode.model.routes.node import STATUS
    from esnode.views.text.no_gpus import why_gpus_are_unknown

    if rack is not None:
        if node is not None or table_options["expression"] is not None:
            raise click.UsageError("--rack cannot be combined with NODE or --filter")
        table_options["expression"] = f"rack={parse_rack(rack)}"
    endpoint = query_endpoint(ctx)
    # Only a cluster node has a table of nodes. A standalone node is listed from its status.
    try:
        fetch(endpoint, CLUSTER_STATUS, query={"nodes": "problems"})
    except AgentRefused as error:
        if error.code != "no-cluster" or node is not None or rack is not None:
            raise
    else:
        _cluster_table(ctx, "nodes", is_watching, node=node, as_json=as_json, **table_options)
        return

    def render(document: NodeStatus) -> tuple[str, list[str]]:
        reading = document.get("node_power")
        row = {
            "name": document["hostname"],
            "state": "standalone",
            "gpu_count": None if why_gpus_are_unknown(document) else len(document["gpus"]),
            "draw_watts": document["node_power_watts"],
            "is_draw_estimated": reading is not None and reading["estimated"],
        }
        style = TableStyle(has_header=not table_options["no_header"])
        return lay_out([row], _STANDALONE_COLUMNS, style).text, []

    read = partial(fetch, endpoint, STATUS)
    _print(endpoint, read, render, as_json=as_json, is_watching=is_watching, indent=None)


@click.command()
@click.argument("rack", required=False)
@_with_watch
@click.option(
    "--json",
    "as_json",
    is_flag=True,
    help="As JSON (esnode.cluster_status/1; with RACK, esnode.rack_status/1).",
)
@with_table_options
@click.pass_context
def racks(ctx: click.Context, /, rack: str | None, is_watching: bool, **options: Any) -> None:
    """List the racks with their draw and budget, or show RACK and its nodes.

    \b
    esnode racks
    esnode racks --sort -draw
    esnode racks r02

    Exit code 1: the cluster is degraded, or RACK is not ok.
    """
    from esnode.cli.cluster.rack import show_rack

    if rack is None:
        _cluster_table(ctx, "racks", is_watching, **options)
    elif is_watching:
        raise click.UsageError("--watch takes no RACK; use `esnode nodes --rack RACK --watch`")
    else:
        show_rack(ctx, rack, **options)


def _cluster_table(ctx: click.Context, part: str, is_watching: bool, **options: Any) -> None:
    """Print one table of `esnode cluster status`."""
    from esnode.cli.cluster import status as cluster_status

    watch = f"{_REFRESH_SECONDS}s" if is_watching else None
    ctx.invoke(cluster_status.status, part=part, watch=watch, **options)


@click.command()
@click.option("--all", "-a", "is_all", is_flag=True, help="Include finished jobs.")
@click.option("--user", "-u", "users", multiple=True, metavar="USER,...", help="Only these users.")
@click.option("--me", "is_own", is_flag=True, help="Only your own jobs.")
@click.option("--node", metavar="NODE", help="Only the jobs of this node.")
@click.option(
    "--state",
    "-t",
    "states",
    multiple=True,
    metavar="STATE,...",
    help="Only these states, e.g. queued, running, failed or unsuccessful; finished jobs are "
    "included.",
)
@click.option(
    "--name", default="", metavar="TEXT", help="Only names that contain TEXT, or match a pattern."
)
@click.option(
    "--local",
    "is_local",
    is_flag=True,
    help="Ask only this node, and add CPU, memory, energy, tokens and other GPU workloads.",
)
@click.option("--wide", "is_wide", is_flag=True, help="Show all columns, and reasons in full.")
@_with_watch
@click.option(
    "--json",
    "as_json",
    is_flag=True,
    help="As JSON (esnode.cluster_jobs/1; with --local, esnode.jobs/1).",
)
@click.pass_context
@exits_on_error
def jobs(
    ctx: click.Context,
    *,
    is_all: bool,
    as_json: bool,
    users: tuple[str, ...] = (),
    is_own: bool = False,
    node: str | None = None,
    states: tuple[str, ...] = (),
    name: str = "",
    is_local: bool = False,
    is_wide: bool = False,
    is_watching: bool = False,
) -> None:
    """List the jobs of all nodes, with their watts and speed.

    Waiting jobs come last, in the order in which they are expected to start (POS). START is the
    time by which time limits let a job start. TIME_LEFT is the run time until a job's own limit;
    in a pipe, it ends the REASON.

    WATTS is the draw of the job's GPUs. SPEED is what their power limits leave of the uncapped
    speed: measured if marked with *, and otherwise estimated. A job that counts steps
    (--instrument) also shows STEPS/S, J/STEP, DONE and LEFT. Includes Slurm jobs and GPU pods.
    Exits with 1 if a node did not answer.

    The state `unsuccessful` selects the jobs that failed, were interrupted, or were stopped at
    their time limit or their share of a GPU.

    \b
    esnode jobs
    esnode jobs -u ada --watch
    esnode jobs --state unsuccessful --name 'lr-*'
    esnode jobs --all --json
    """
    if is_local and node is not None:
        raise click.UsageError("pass either --local or --node")
    try:
        wanted_states = parse_states(_words(states))
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--state") from None
    wanted = JobFilter(
        users=_words(users) | ({system.user_name()} if is_own else set()),
        states=wanted_states,
        name=name,
    )
    is_all = is_all or bool(wanted.states)
    endpoint = control_endpoint(ctx) if is_local else query_endpoint(ctx)
    absent_states: list[str] = []

    def note_absent_states(listed: Sequence[AnyJob]) -> None:
        """If no job is in a wanted state, `no_match` names the states that there are."""
        is_absent = wanted.states and not JobFilter(states=wanted.states).select(listed)
        present = {state for job in listed for state in (job_state(job), last_known_state(job))}
        absent_states[:] = sorted(present) if is_absent else []

    def no_match() -> str:
        if not absent_states:
            return ""
        return one_line(f"no matching jobs; the states are: {', '.join(absent_states)}")

    def read_local() -> NodeJobList:
        document = fetch_jobs(endpoint)
        with parsing_response(endpoint.shown):
            note_absent_states(document["jobs"])
            return {**document, "jobs": wanted.select(document["jobs"])}

    def read() -> ClusterJobList:
        with parsing_response(endpoint.shown):
            document = _fetch_jobs(endpoint, is_all=is_all, wanted=wanted)
            document = document if node is None else of_node(document, node)
            absent_states.clear()
            if wanted.states and not (document["jobs"] or as_json):
                note_absent_states(_fetch_sample(endpoint)["jobs"])
            return document

    def render(document: ClusterJobList) -> tuple[str, list[str]]:
        kind = "matching " if any(wanted) or node else ""
        empty_text = f"no {kind}jobs" if is_all else f"no {kind}{_NO_OPEN_JOBS}"
        text = no_match() or job_table(document["jobs"], is_wide=is_wide) or empty_text
        return text, _job_notes(document)

    if is_local:
        from esnode.cli.jobs.views import LocalJobsScreen, local_notes, placed_elsewhere

        local_screen = LocalJobsScreen()

        def render_local(document: NodeJobList) -> tuple[str, list[str]]:
            if as_json:
                return "", []
            placed = [] if is_all else placed_elsewhere(endpoint, document)
            text = no_match() or local_screen.render(document, is_all=is_all, placed=placed)
            return text, local_notes(document, is_all=is_all, placed=placed)

        _print(endpoint, read_local, render_local, as_json=as_json, is_watching=is_watching)
        return
    printed = _print(endpoint, read, render, as_json=as_json, is_watching=is_watching)
    if printed and (printed.get("warning") or any(row["trouble"] for row in printed["nodes"])):
        ctx.exit(EXIT_DEGRADED)


@click.command(name="list")
@click.option("--all", "-a", "is_all", is_flag=True, help="Include finished and migrated jobs.")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.jobs/1).")
@with_socket
@click.pass_context
def list_jobs(ctx: click.Context, socket_path: str | None, *, is_all: bool, as_json: bool) -> None:
    """List the jobs of this node, as `esnode jobs --local` does.

    \b
      esnode job list --all
    """
    ctx.invoke(jobs, is_local=True, is_all=is_all, as_json=as_json)


def _words(options: Sequence[str]) -> frozenset[str]:
    """Return the comma-separated words of a repeatable option."""
    return frozenset(word.strip() for text in options for word in text.split(",")) - {""}


def of_node(document: ClusterJobList, node: str) -> ClusterJobList:
    """Reduce a job list to one node; exit if there is no such node."""
    node = shown_node_name(node, [row["name"] for row in document["nodes"]])
    reports = [row for row in document["nodes"] if row["name"] == node]
    if not reports:
        fail(f"no node {node!r}; `esnode nodes` lists them", code=EXIT_USAGE)
    rows = [job for job in document["jobs"] if job.get("node_name", node) == node]
    return document | {"jobs": rows, "nodes": reports}


@click.command()
@click.argument("nodes", nargs=-1, metavar="[NODE]...")
@click.option("--node", metavar="NODE", help="The same as the argument.")
@click.option(
    "--sort", "--sort-by", metavar="COLUMN", help="Sort by COLUMN; -COLUMN for descending."
)
@click.option("--filter", "expression", metavar="EXPR", help="Filter rows, e.g. 'temp>80'.")
@click.option("--free", "is_free", is_flag=True, help="Only the GPUs that can take a job now.")
@click.option("--wide", "is_wide", is_flag=True, help="Show all columns, and each GPU's UUID.")
@_with_watch
@click.option(
    "--ignore-faults",
    "ignores_faults",
    is_flag=True,
    envvar="ESNODE_GPUS_IGNORE_FAULTS",
    help="Exit with 0 even if a listed GPU is down or faulty. Also: ESNODE_GPUS_IGNORE_FAULTS=1.",
)
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.cluster_gpus/1).")
@click.pass_context
@exits_on_error
def gpus(
    ctx: click.Context,
    node: str | None,
    sort: str | None,
    expression: str | None,
    as_json: bool,
    *,
    nodes: tuple[str, ...] = (),
    is_wide: bool = False,
    is_watching: bool = False,
    ignores_faults: bool = False,
    is_free: bool = False,
) -> None:
    """List the GPUs of all nodes, or of each NODE, with draw, cap, load, temperature and job.

    A GPU is free if a job could start on it now. An idle GPU can also be reserved for a waiting
    job, or closed to jobs; the lines below the table say why.

    Exits with 1 if a node or a GPU did not answer, or a listed GPU is faulty, unless the node
    ignores that fault. For a full health check, use `esnode cluster alerts`.

    \b
    esnode gpus
    esnode gpus --free
    esnode gpus gpu-05 --watch
    esnode gpus --filter 'state=capped' --sort -temp
    """
    with usage_errors():
        condition = parse_filter(expression, CLUSTER_GPU_COLUMNS) if expression else None
        order = parse_order(sort, CLUSTER_GPU_COLUMNS) if sort else None
    names = tuple(expand_names(nodes if node is None else (node, *nodes)))
    endpoint = query_endpoint(ctx)
    summary: list[str] = []
    unmatched: list[str] = []

    def read() -> ClusterGpus:
        document = _fetch_gpus(endpoint)
        with parsing_response(endpoint.shown):
            if names:
                known = _node_names(document)
                unmatched[:] = [name for name in names if shown_node_name(name, known) not in known]
                document = of_nodes(document, names)
            summary[:] = map(one_line, availability_lines(document["gpus"]))
            rows = list(filter(condition, document["gpus"]))
            if is_free:
                rows = [row for row in rows if row.get("availability") == GpuAvailability.FREE]
            return {**document, "gpus": sort_rows(rows, order)}

    def render(document: ClusterGpus) -> tuple[str, list[str]]:
        empty_text = "no free GPUs" if is_free else "no GPUs"
        notes = [*([] if as_json else summary), *_gpu_notes(document)]
        if _gpu_notes(document):
            empty_text += " listed"
        if names and not (summary or as_json or _gpu_notes(document)):
            empty_text += f" on a node named {' or '.join(map(repr, names))}"
            empty_text += "; `esnode nodes` lists the nodes"
        elif unmatched:  # such a node may exist without GPUs, so this is no error
            problem = f"no GPUs on a node named {shortened_list(unmatched)}"
            notes.append(one_line(f"warning: {problem}; `esnode nodes` lists the nodes"))
        return _gpu_table(document, is_wide=is_wide) or empty_text, notes

    printed = _print(endpoint, read, render, as_json=as_json, is_watching=is_watching)
    if printed is None:
        return
    has_failed_gpu = any(
        row["state"] in FAILED_GPU_STATES and not row.get("is_ignored") for row in printed["gpus"]
    )
    if (has_failed_gpu and not ignores_faults) or _gpu_notes(printed):
        ctx.exit(EXIT_DEGRADED)


def _node_names(document: ClusterGpus) -> set[str]:
    with_rows = (row["node_name"] for row in document["gpus"])
    return {*with_rows, *document["unreachable"], *document.get("unidentified", ())}


def of_nodes(document: ClusterGpus, names: Sequence[str]) -> ClusterGpus:
    """Narrow a listing of GPUs to these nodes."""
    known = _node_names(document)
    names = [shown_node_name(name, known) for name in names]
    narrowed = document.copy()
    narrowed["gpus"] = [row for row in document["gpus"] if row["node_name"] in names]
    narrowed["unreachable"] = {
        name: reason for name, reason in document["unreachable"].items() if name in names
    }
    if "unidentified" in document:
        narrowed["unidentified"] = {
            name: count for name, count in document["unidentified"].items() if name in names
        }
    return narrowed


def _print[Document: Mapping[str, object]](
    endpoint: AgentEndpoint,
    read: Callable[[], Document],
    render: Callable[[Document], tuple[str, list[str]]],
    *,
    as_json: bool,
    is_watching: bool,
    indent: int | None = 2,
) -> Document | None:
    """Print a listing and its notes. Return its document, which is empty after watching."""

    def screen(document: Document, width: int | None) -> str:
        with parsing_response(endpoint.shown):
            text, notes = render(document)
        return json.dumps(document) if as_json else "\n".join((*notes, text))

    if is_watching:
        refresh(read, screen, _REFRESH_SECONDS, as_json=as_json)
        return None
    document = read()
    with parsing_response(endpoint.shown):
        text, notes = render(document)
    echo(json.dumps(document, indent=indent) if as_json else text)
    for line in notes:
        note(line)
    return document


def _fetch_jobs(endpoint: AgentEndpoint, *, is_all: bool, wanted: JobFilter) -> ClusterJobList:
    return fetch_cluster_jobs(
        endpoint,
        is_all=is_all,
        timeout_seconds=_TIMEOUT_SECONDS,
        may_be_standalone=True,
        wanted=wanted,
    )


def _fetch_sample(endpoint: AgentEndpoint) -> ClusterJobList:
    """Return a short list that has a job of every recent kind."""
    from esnode.client.routes import fetch

    query: Query = {"standalone": True, "all": True, "fold": True, "limit": "100"}
    return fetch(endpoint, CLUSTER_JOBS, query=query, timeout_seconds=_TIMEOUT_SECONDS)


def _fetch_gpus(endpoint: AgentEndpoint) -> ClusterGpus:
    from esnode.client.routes import fetch

    return fetch(endpoint, CLUSTER_GPUS, timeout_seconds=_TIMEOUT_SECONDS)


def _job_notes(document: ClusterJobList) -> list[str]:
    warning = document.get("warning")
    local_only = [f"only this node is listed: {warning}"] if warning else []
    return [
        one_line(line)
        for line in (*local_only, *missing_jobs(document["nodes"]), *speed_notes(document["jobs"]))
    ]


def _gpu_notes(document: ClusterGpus) -> list[str]:
    return [one_line(line) for line in missing_gpus(document)]


def _gpu_table(document: ClusterGpus, *, is_wide: bool = False) -> str:
    """Render the GPU table; "" if there are no GPUs."""
    if not document["gpus"]:
        return ""
    if is_wide:
        *columns, job_column = CLUSTER_GPU_COLUMNS
        wide: tuple[Column[GpuRow], ...] = (*columns, fields.text("UUID", "uuid"), job_column)
        return lay_out(document["gpus"], wide, TableStyle()).text
    style = TableStyle(width=terminal_width())
    return with_left_out(lay_out(document["gpus"], CLUSTER_GPU_COLUMNS, style), style)
