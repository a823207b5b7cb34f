"""`esnode why`: current decisions from the agent, and past ones from the audit log.

The command first collects everything that is known about its subject in `_CurrentDecisions`: from
the agent's control status, the nodes that ran the job, the job list, the incidents and the usage
report. It then adds the audit entries, and prints the whole as text or JSON.

A *decision* is an automatic action that a controller takes or proposes. An *incident* is a slowdown
that root-cause analysis has explained. In the audit log, an entry's phase is `before` if the action
was about to run, and `would` if it was only proposed.
"""

import json
from collections.abc import Iterator, Mapping
from dataclasses import field
from typing import TYPE_CHECKING, Any

import click

from cluster.base.structs import dataclass, replace
from esnode.base.text import duration
from esnode.cli.aiops import fetch_results, format_incident
from esnode.cli.audit import audit_folder, exit_if_unreadable, format_entry
from esnode.cli.control import evidence_text, verdict_line
from esnode.cli.jobs.client import fetch_jobs
from esnode.cli.jobs.cluster_jobs import TIMEOUT_SECONDS
from esnode.cli.jobs.explain import power_cap_line
from esnode.cli.jobs.routing import search_jobs, with_routing
from esnode.cli.jobs.scheduler_jobs import find_runs, run_line
from esnode.cli.report import fetch_report
from esnode.cli.shared.context import EXIT_DEGRADED
from esnode.cli.shared.options import control_endpoint, exits_on_error, note
from esnode.cli.shared.remote import is_remote
from esnode.cli.shared.text import echo, fitted
from esnode.cli.why_place import advice_for_node, explain_place
from esnode.jobs.model.references import refers_to
from esnode.model.codes import ReasonCode
from esnode.model.documents.aiops import NodeIncident
from esnode.model.documents.control import ControlDecision, ControlPause
from esnode.model.documents.jobs import ClusterJob, JobPowerCap, ListedJobRow, SlowestJobGpu
from esnode.model.documents.report import ReportRow, UsageReport
from esnode.model.job_states import UNSUCCESSFUL_JOB_STATES, JobState, Phase
from esnode.model.routes.control import AUDIT_ENTRIES, CONTROL_STATUS
from esnode.model.routes.jobs import JOB_AUDIT
from esnode.model.uncoded_text import cause_code
from esnode.sdk.jobs.job_search import held_jobs
from esnode.sdk.jobs.jobs import fetch_cluster_jobs, user_of
from esnode.views.text.gpu_names import named_gpus
from esnode.views.text.job_causes import CLOCK_CAUSES, unused_gpus_text
from esnode.views.text.jobs import job_state, stuck_jobs_text
from esnode.views.text.queue import position_text, start_text
from esnode.views.text.text import one_line
from esnode.views.text.training import training_lines

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint
    from esnode.control.audit import AuditEntry
    from esnode.model.routes.route import Query

_LIMIT_FIRST = "Wait for the temporary limit to end; see `esnode power limit list`."
"""With `_FEED_FIRST` and `_THROTTLE_FIRST`, advice that replaces that about the budget."""
_NODE_SHORTFALL = (
    "That demand is the whole node's recent peak. At their last reading, this job's GPUs had "
    "nearly all the power that they could use."
)
_FEED_FIRST = "Restore the feed or its meter; see `esnode cluster alerts`."
_THROTTLE_FIRST = "Wait for the emergency throttle to end."


class _SlowestGpu(SlowestJobGpu):
    node: str


@dataclass(frozen=True, slots=True, kw_only=True)
class _CurrentDecisions:
    """The agent's current decisions about a subject."""

    error: str = ""
    """The error, if the agent did not respond."""
    decisions: tuple[ControlDecision, ...] = ()
    meanings: tuple[str, ...]
    """The search term, and the job ids and GPU UUIDs that it resolves to."""
    is_job: bool = False
    users_by_job: Mapping[str, str] = field(default_factory=dict)
    """The users of this node's jobs that have the search term as their name."""
    gpu_indices: Mapping[str, int | None] = field(default_factory=dict)
    power_cap: JobPowerCap | None = None
    slowdowns: tuple[NodeIncident, ...] = ()
    """The incidents that affect the subject."""
    scheduler_runs: tuple[ListedJobRow, ...] = ()
    """The subject's runs as a Slurm job or a pod."""
    job_ids: tuple[str, ...] = ()
    usage: tuple[ReportRow, ...] = ()
    """The job's rows of the usage report."""
    listed_jobs: tuple[ClusterJob, ...] = ()
    """The job's rows of `esnode jobs`, if it is queued, is unfinished or has its own limit."""
    succeeded_jobs: tuple[ClusterJob, ...] = ()
    """The job's row if it has succeeded, which is the answer if nothing else is known."""
    training_jobs: tuple[ClusterJob, ...] = ()
    """The job's rows of `esnode jobs`, if it counts steps."""
    unused_jobs: tuple[ClusterJob, ...] = ()
    """The job's rows of `esnode jobs`, if it has left a GPU unused."""
    slowest_gpu: _SlowestGpu | None = None
    """The job's throttled GPU with the lowest SM clock, on any node."""
    move_refusals: tuple[str, ...] = ()
    """What prevents a move that heat, a fault, a power shortage or a drain calls for."""
    job_problems: tuple[str, ...] = ()
    """What is wrong with the running job, such as a lost GPU."""
    node: str = ""
    """The node on which the job is slowest."""
    unusable_gpus: Mapping[str, str] = field(default_factory=dict)
    """Why the GPU in question gets no new jobs, by UUID."""
    degraded_hardware: tuple[str, ...] = ()
    """What works worse than before on the GPU in question."""
    freeze: ControlPause | None = None
    """The freeze of the subject's node, as its control status has it."""
    remote_entries: "tuple[AuditEntry, ...]" = ()
    """The job's audit entries on other nodes; `file` is the node's name."""
    local_entries: "tuple[AuditEntry, ...] | None" = None
    """The job's audit entries on this node, from the agent; None if the agent withheld them."""
    job_nodes: frozenset[str] | None = None
    """The names of the nodes that have had the job; None if some are unknown."""
    has_ended: bool = False
    notes: tuple[str, ...] = ()
    """What the answer leaves out; printed after the answer."""


@click.command()
@click.argument("what")
@click.option(
    "-n", "count", type=click.IntRange(1), default=10, show_default=True, help="Number of entries."
)
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.why/1).")
@with_routing
@click.pass_context
@exits_on_error
def why(
    ctx: click.Context, what: str, count: int, socket_path: str | None, *, as_json: bool
) -> None:
    """Show how much slower WHAT is, its incidents (newest first) and the decisions about it.

    WHAT is an esnode job, Slurm job id or NAMESPACE/POD on any node, a node, a rack, or a local
    GPU, pid or unit.
    Only a rule's first action is shown with its reasons; give an action's ID to see its own.

    \b
      esnode why GPU-1a2b
      esnode why "GPU 0"
      esnode why train
      esnode why r01
      esnode why act-12

    Exit codes: 0 explained, 1 nothing found, 2 usage error, 3 node unreachable, 4 permission
    denied.
    """
    if not what.strip():
        raise click.UsageError("WHAT is empty; name a job, node, rack, GPU, pid, pod or unit")
    now = _fetch_current(ctx, what, socket_path)
    if now.error:
        note(f"{now.error}; showing the audit log only")
    else:
        now = _with_job(ctx, socket_path, what, now)
        now = _with_listing(control_endpoint(ctx, socket_path), what, now)
        # A job's name would also find the incidents of earlier jobs with that name.
        local = _slowdowns(control_endpoint(ctx, socket_path), now.job_ids or now.meanings)
        ordered = _without_superseded([*now.slowdowns, *local])
        now = _with_usage(control_endpoint(ctx, socket_path), what, now)
        now = replace(now, slowdowns=tuple(ordered[-count:]), usage=now.usage[:count])
    advice = ""
    cap = now.power_cap
    # Advice about the budget does not help against a throttle or a temporary limit.
    if cap and now.node and not (cap.get("throttle_watts") or cap.get("limit")):
        advice = advice_for_node(control_endpoint(ctx, socket_path), now.node)
    is_job_or_gpu = now.is_job or now.scheduler_runs or now.node or len(now.meanings) > 1
    place = None
    if not (now.error or is_job_or_gpu):
        place = explain_place(ctx, control_endpoint(ctx, socket_path), what)
    before, folder, audit_note = _audit_entries(ctx, socket_path, now, count)
    if now.remote_entries:
        before = sorted([*before, *now.remote_entries], key=lambda entry: entry.text("at"))[-count:]
    if not (place or before or _has_findings(now)):
        now = replace(now, listed_jobs=now.succeeded_jobs)
    if as_json:
        extra = {"advice": advice or None, "place": place and place._asdict()}
        echo(json.dumps(_document(what, now, before) | extra, indent=2))
    else:
        for sentence in place.sentences if place else ():
            echo(fitted(sentence))
        _print_job_state(what, now)
        _print_speed(now, before, advice)
        _print_decisions(what, now, before)
    for text in now.notes:
        note(f"note: {text}")
    # Past decisions add nothing to the present state of a node or rack, or of a listed job.
    if audit_note and not (place or now.listed_jobs):
        note(f"note: {audit_note}")
    if not (place or before or _has_findings(now)):
        hint = f"; `esnode job explain {what}` explains its placement" if now.is_job else ""
        note(f"no decisions about {what} are active or recorded in {folder}{hint}")
        ctx.exit(EXIT_DEGRADED)


def _has_findings(now: _CurrentDecisions) -> bool:
    return bool(
        now.decisions
        or now.power_cap
        or now.move_refusals
        or now.slowest_gpu
        or now.slowdowns
        or now.scheduler_runs
        or now.listed_jobs
        or now.training_jobs
        or now.unused_jobs
        or now.usage
        or now.unusable_gpus
        or now.degraded_hardware
        or now.job_problems
    )


def _print_job_state(what: str, now: _CurrentDecisions) -> None:
    """Print problems, unusable and unused GPUs, training progress, and why a job waits."""
    for error in now.job_problems:
        echo(fitted(one_line(f"{what} has a problem: {error}")))
    for uuid, reason in now.unusable_gpus.items():
        index = now.gpu_indices.get(uuid)
        name = uuid if index is None else f"GPU {index}"
        echo(fitted(one_line(f"{name} gets no new jobs: {reason}")))
    for message in now.degraded_hardware:
        echo(fitted(one_line(message)))
    for job in now.unused_jobs:
        echo(fitted(one_line(f"{job['name']} on {job['node_name']} {unused_gpus_text(job)}.")))
    for job in now.training_jobs:
        for sentence in training_lines(job):
            echo(fitted(one_line(sentence)))
    for job in now.listed_jobs:
        echo(fitted(job_line(job)))
        if position := position_text(job):
            start = start_text(job)
            echo(f"It is {position}{start and f', and time limits let it start by {start}'}.")


def _print_speed(now: _CurrentDecisions, before: "list[AuditEntry]", advice: str) -> None:
    """Print what power limits cost the subject, and the cap that applies now.

    `before` holds the subject's past audit entries.
    """
    is_self_limited = any(job.get("has_own_limit") for job in now.listed_jobs) or any(
        entry.fields.get("own_limit_watts") for entry in before
    )
    limits = "Other power limits" if is_self_limited else "Power limits"
    for row in now.usage:
        echo(fitted(_speed_line(row, limits)))
        if line := latency_line(row):
            echo(fitted(line))
    if now.usage and is_self_limited:
        echo("That does not count the power limit that the job asked for.")
    if now.slowest_gpu:
        echo(fitted(_slowest_line(now.slowest_gpu)))
    if now.power_cap:
        echo(power_cap_line(now.power_cap))
        # If the subject loses less than 1%, its node's shortage needs no remedy for its sake.
        present = (row["present_slowdown_ratio"] for row in now.usage)
        if any(ratio is not None and ratio < 0.01 for ratio in present):
            echo(fitted(_NODE_SHORTFALL))
        elif advice:
            echo(fitted(advice))


def _print_decisions(what: str, now: _CurrentDecisions, before: "list[AuditEntry]") -> None:
    """Print refused moves, a freeze, the incidents, and the current and past decisions."""
    for refusal in now.move_refusals:
        echo(fitted(named_gpus(one_line(f"{what} is not moved: {refusal}"), now.gpu_indices)))
    if now.freeze:
        echo(fitted(_freeze_line(now.freeze)))
    for incident in reversed(now.slowdowns):
        echo(format_incident(_with_present_advice(incident, now.power_cap)))
    for line in (*map(run_line, now.scheduler_runs), *_decision_lines(now, before)):
        echo(fitted(named_gpus(line, now.gpu_indices)))


def _document(what: str, now: _CurrentDecisions, before: "list[AuditEntry]") -> dict[str, Any]:
    """Build the JSON result; `now` is null if the agent did not respond.

    `means` lists the names and ids that the subject stands for, and `trouble` is the error of the
    request. The keys that are spread with `**` appear only if they have content.
    """
    return {
        "schema": "esnode.why/1",
        "about": what,
        "means": list(now.meanings),
        "trouble": now.error,
        "now": None if now.error else list(now.decisions),
        "power_cap": now.power_cap,
        **({"freeze": now.freeze} if now.freeze else {}),
        **({"unusable_gpus": dict(now.unusable_gpus)} if now.unusable_gpus else {}),
        **({"degraded_hardware": list(now.degraded_hardware)} if now.degraded_hardware else {}),
        "slowest_gpu": now.slowest_gpu,
        **({"move_refusals": list(now.move_refusals)} if now.move_refusals else {}),
        **({"job_problems": list(now.job_problems)} if now.job_problems else {}),
        "usage": None if now.error else list(now.usage),
        "rca_events": None if now.error else list(now.slowdowns),
        **({"scheduler_runs": list(now.scheduler_runs)} if now.scheduler_runs else {}),
        **({"jobs": list(now.listed_jobs)} if now.listed_jobs else {}),
        **({"unused_jobs": list(now.unused_jobs)} if now.unused_jobs else {}),
        **({"training_jobs": list(now.training_jobs)} if now.training_jobs else {}),
        "before": [dict(entry.fields) for entry in before],
    }


def _with_usage(endpoint: "AgentEndpoint", what: str, now: _CurrentDecisions) -> _CurrentDecisions:
    """Add the subject's report rows that have a speed estimate."""
    from esnode.client import AgentRefused, AgentUnreachable

    for job in now.job_ids or (what,):
        if job.upper().startswith(("GPU-", "GPU ")):
            continue
        try:
            document = fetch_report(endpoint, job=job)
        except (AgentRefused, AgentUnreachable):  # the agent predates the report
            return now
        rows = [row for row in document["rows"] if row["slowdown_ratio"] is not None]
        gaps = _usage_gaps(document, now.job_nodes) if rows else ()
        now = replace(now, usage=(*now.usage, *rows), notes=(*now.notes, *gaps))
    return now


def _usage_gaps(report: UsageReport, job_nodes: frozenset[str] | None) -> Iterator[str]:
    """Name the nodes that are missing from a job's usage, unless the job never ran on them."""
    # A name that several nodes have had is followed by a short ID.
    missing = [
        label
        for label in report["unreachable"]
        if job_nodes is None or label.partition(" ")[0] in job_nodes
    ]
    removed = [label for label in missing if label in report.get("removed", ())]
    if silent := [label for label in missing if label not in removed]:
        yield f"the slowdown leaves out any time on {', '.join(silent)}, which did not answer"
    if removed:
        yield f"the slowdown leaves out any time on removed nodes: {', '.join(removed)}"


def _with_listing(
    endpoint: "AgentEndpoint", what: str, now: _CurrentDecisions
) -> _CurrentDecisions:
    """Add what `esnode jobs` knows about the subject."""
    from esnode.client import AgentRefused, AgentUnreachable

    # A GPU has no row of its own in the list of jobs.
    if what.upper().startswith(("GPU-", "GPU ")):
        return now
    try:
        listing = fetch_cluster_jobs(
            endpoint, is_all=now.has_ended, timeout_seconds=TIMEOUT_SECONDS, may_be_standalone=True
        )
    except (AgentRefused, AgentUnreachable):  # an agent that runs no jobs
        return now

    jobs = [job for job in listing["jobs"] if job["id"] in (now.job_ids or (what,))]
    slowest_gpus: list[_SlowestGpu] = [
        {**job["slowest_gpu"], "node": job["node_name"]} for job in jobs if "slowest_gpu" in job
    ]
    # A job of Slurm has a row for each of its nodes. An unknown speed counts as full speed.
    slowest_job = min(jobs, key=lambda job: job.get("speed_ratio") or 1.0, default=None)
    return replace(
        now,
        slowest_gpu=min(slowest_gpus, key=lambda gpu: gpu["clock_megahertz"], default=None),
        listed_jobs=tuple(job for job in jobs if now.is_job and needs_reason(job)),
        succeeded_jobs=tuple(
            job for job in jobs if now.is_job and job["state"] == JobState.SUCCEEDED
        ),
        unused_jobs=tuple(job for job in jobs if job.get("unused_seconds")),
        training_jobs=tuple(
            job for job in jobs if job.get("training") and job["phase"] != Phase.ENDED
        ),
        node=slowest_job.get("node_name", "") if slowest_job else "",
    )


def needs_reason(job: ClusterJob) -> bool:
    """Whether the job's state needs an explanation."""
    return (
        job["phase"] in (Phase.QUEUED, JobState.HELD)
        or job["state"] in UNSUCCESSFUL_JOB_STATES
        or bool(job.get("has_own_limit"))
        or (job["state"] == JobState.SUCCEEDED and bool(job.get("oom_warning")))
    )


def job_line(job: ClusterJob) -> str:
    """Say why a job is queued or did not finish, or how fast it runs under its own power limit."""
    if job["state"] == JobState.HELD:
        node = job["node_name"]
        is_unprotected = "backup" in job and job["backup"]["is_unprotected"]
        remedy = job["why"] if is_unprotected else stuck_jobs_text(node)
        return one_line(f"{job['name']} is on {node}, which is unreachable; {remedy}.")
    if job["state"] in UNSUCCESSFUL_JOB_STATES:
        has_failed = job["state"] == JobState.FAILED
        outcome = "failed" if has_failed else f"was {job_state(job)}"
        hint = f"; see `esnode job logs {job['id'][-8:]}`" if has_failed else ""
        reason = job["why"] or "no reason is recorded"
        return one_line(f"{job['name']} {outcome} on {job['node_name']}: {reason}{hint}")
    if job["state"] == JobState.SUCCEEDED:
        logs = f"see `esnode job logs {job['id'][-8:]}`"
        warning = f"; {job['oom_warning']}" if job.get("oom_warning") else ""
        return one_line(f"{job['name']} succeeded on {job['node_name']}{warning}; {logs}")
    state = "is queued" if job["phase"] == Phase.QUEUED else f"is {job['state']}"
    if (speed := job.get("speed_ratio")) is not None:
        basis = "measured" if job.get("is_speed_measured") else "estimated"
        full = "the speed that it asked for" if job.get("has_own_limit") else "its full speed"
        state = f"runs at {speed:.0%} of {full} ({basis})"
    return one_line(f"{job['name']} {state}: {job['why'] or 'not evaluated by the scheduler yet'}")


def _slowest_line(gpu: _SlowestGpu) -> str:
    return one_line(
        f"GPU {gpu['gpu_index']} on {gpu['node']} has the job's lowest SM clock, "
        f"{gpu['clock_megahertz']:,} MHz: {CLOCK_CAUSES.get(gpu['cause'], gpu['cause'])}."
    )


def _freeze_line(freeze: ControlPause) -> str:
    return one_line(
        f"Since {freeze['at']}, {freeze['reason']}, by operator '{freeze['by']}': no power is "
        "traded, and no job migrates automatically, until `esnode cluster unfreeze`."
    )


def _with_present_advice(incident: NodeIncident, cap: JobPowerCap | None) -> NodeIncident:
    """Replace advice about the budget, which does not help against a throttle or a limit."""
    if cap is None:
        return incident
    # A throttle comes last, because it ends by itself and a limit does not.
    if cap.get("is_fallback"):
        advice = _FEED_FIRST
    elif cap.get("limit"):
        advice = _LIMIT_FIRST
    elif cap.get("throttle_watts"):
        advice = _THROTTLE_FIRST
    else:
        return incident
    if incident["ended_ms"] is not None:
        return incident
    causes = [
        cause | {"next_step": advice}
        if cause_code(cause) == ReasonCode.LIMITED_BY_BUDGET
        else cause
        for cause in incident["causes"]
    ]
    return incident | {"causes": causes}


def _slowdown_text(ratio: float) -> str:
    return "under 1%" if ratio < 0.01 else f"{ratio:.0%}"


def _speed_line(row: ReportRow, limits: str) -> str:
    """Say how much speed power limits cost a job."""
    name = one_line(row["name"])
    present = row["present_slowdown_ratio"]
    overall = row["slowdown_ratio"] or 0.0
    if not (present or overall):
        return f"{limits} have not slowed {name}."
    capped_time = duration(row["capped_gpu_hours"] and row["capped_gpu_hours"] * 3600)
    total_time = duration(row["gpu_hours"] * 3600)
    subject = f"made {name}"
    if present:
        now = "now (measured)" if row.get("is_present_measured") else "now"
        subject = f"make {name} {_slowdown_text(present)} slower {now}, and"
    elif present is not None:
        subject = f"do not slow {name} now, but made it"
    basis = "measured" if row.get("is_slowdown_measured") else "estimated"
    return (
        f"{limits} {subject} {_slowdown_text(overall)} slower over its whole "
        f"run ({basis}). Capped for {capped_time} of {total_time} of GPU time."
    )


def latency_line(row: ReportRow) -> str:
    """Set an inference server's own latency beside the time that it was capped."""
    means = [
        f"{1000 * seconds:,.0f} ms {words}"
        for seconds, words in (
            (row.get("first_token_seconds"), "to the first token"),
            (row.get("next_token_seconds"), "per later token"),
        )
        if seconds is not None
    ]
    if not means:
        return ""
    capped_ratio = (row["capped_gpu_hours"] or 0) / (row["gpu_hours"] or 1)
    return (
        f"{one_line(row['name'])} reports a mean of {' and '.join(means)}. Its GPUs were capped "
        f"for {capped_ratio:.0%} of the time."
    )


def _without_superseded(incidents: list[NodeIncident]) -> list[NodeIncident]:
    """Sort oldest first, and end an ongoing incident where a newer one has the same cause.

    The previous node of a migrated job may report both as ongoing.
    """
    ordered = sorted(
        (incident.copy() for incident in incidents), key=lambda incident: incident["timestamp_ms"]
    )
    newer: dict[tuple[str, ...], int] = {}
    for incident in reversed(ordered):
        if incident["ended_ms"] is None:
            key = (incident["root_cause"], *(incident["jobs"] or incident["gpus"]))
            incident["ended_ms"] = newer.get(key)
            newer[key] = incident["timestamp_ms"]
    return ordered


def _slowdowns(endpoint: "AgentEndpoint", names: tuple[str, ...]) -> list[NodeIncident]:
    """Return a node's incidents that affect one of the named jobs or GPUs."""
    from esnode.client import AgentRefused

    try:
        incidents = fetch_results(endpoint)["rca_events"]
    except AgentRefused:  # AIOps is off, or the agent predates it
        return []
    return [
        incident
        for incident in incidents
        if any(refers_to(name, incident["jobs"]) for name in names)
        or any(uuid.startswith(names) for uuid in incident["gpus"])
    ]


def _decision_lines(now: _CurrentDecisions, before: "list[AuditEntry]") -> Iterator[str]:
    """Format current and past decisions. Each action appears once, and each rule's reasons once."""
    explained: set[tuple[str, ...]] = set()

    def is_repeat(*key: str) -> bool:
        """Whether this key has been seen before. Also records it as seen."""
        is_known = key in explained
        explained.add(key)
        return is_known

    for entry in now.decisions:
        line = (
            f"now  {entry['feature']}: {entry['action']}: {entry['target']}  {verdict_line(entry)}"
        )
        reasons = f"  because {evidence_text(entry)}  by rule {entry['rule']}"
        yield line if is_repeat("now", entry["feature"], entry["rule"]) else line + reasons
    ongoing = {
        (decision.get("ticket"), decision["target"])
        for decision in now.decisions
        if not decision.get("is_over")
    }

    # The phase "before" is the audit entry at an action's start. Skip it for an action that is
    # shown above as ongoing, unless the user asked about that very action.
    for past in before:
        phase = past.text("phase")
        action_id = past.text("id")
        target = past.text("target")
        if phase == "before" and (action_id, target) in ongoing and action_id not in now.meanings:
            continue
        line = format_entry(past)
        # Shorten an entry whose rule has been explained already.
        if phase in ("before", "would") and is_repeat(
            phase, past.text("feature"), past.text("rule")
        ):
            action = f"{past.text('feature')}: {past.text('action')}: {target}"
            line = one_line("  ".join(filter(None, (past.text("at"), phase, action_id, action))))
        yield f"{past.file}: {line}" if past in now.remote_entries else line


def _audit_entries(
    ctx: click.Context, socket_path: str | None, now: _CurrentDecisions, count: int
) -> "tuple[list[AuditEntry], str, str]":
    """Return the selected node's audit entries about the subject, and the log's location.

    The third result says why entries are missing; it is empty if none are. A user who may not read
    the log still gets the entries about their own job.
    """
    from esnode.client import AgentRefused
    from esnode.client.routes import fetch
    from esnode.control.audit.reader import AuditEntry, entries_about

    if not is_remote(ctx):
        folder = audit_folder(ctx)
        with exit_if_unreadable(folder):
            try:
                return entries_about(folder, now.meanings, count), str(folder), ""
            except PermissionError:
                if now.error:  # the agent has given no answer either
                    raise
        if now.local_entries is not None:
            return list(now.local_entries[-count:]), "the audit log", ""
        problem = f"past decisions are missing: only the agent's user and root may read {folder}"
        return [], "the records that you may read", problem
    query: Query = {"about": ",".join(now.meanings), "count": count}
    try:
        rows = fetch(
            control_endpoint(ctx, socket_path),
            AUDIT_ENTRIES,
            query=query,
            timeout_seconds=TIMEOUT_SECONDS,
        )["entries"]
    except AgentRefused as error:
        if now.local_entries is not None:
            return list(now.local_entries[-count:]), "the node's audit log", ""
        reason = "the agent is too old to serve them" if error.status == 404 else error
        return [], "the node's audit log", f"past decisions of this node are missing: {reason}"
    entries = [AuditEntry(file="", line_number=0, fields=row) for row in rows]
    return entries, "the node's audit log", ""


def _without_namesakes(now: _CurrentDecisions, users: set[str]) -> _CurrentDecisions:
    """Drop what was found about this node's jobs of the same name, unless these users have them."""
    others = {job for job, user in now.users_by_job.items() if users and user not in users}
    return replace(
        now,
        meanings=tuple(word for word in now.meanings if word not in others),
        decisions=tuple(rule for rule in now.decisions if others.isdisjoint(rule["about"])),
    )


def _with_job(
    ctx: click.Context, socket_path: str | None, what: str, now: _CurrentDecisions
) -> _CurrentDecisions:
    """If the subject is a job, add its power cap and what other nodes decided about it."""
    from esnode.client import AgentRefused, AgentUnreachable
    from esnode.client.routes import fetch
    from esnode.control.audit import AuditEntry

    jobs, unreachable = search_jobs(ctx, socket_path, what, with_history=True)
    if unreachable and not jobs and (held := held_jobs(control_endpoint(ctx, socket_path), what)):
        now = _without_namesakes(now, {job["user"] for job in held})
        return replace(now, is_job=True, job_ids=tuple(job["id"] for job in held[:1]))
    now = _without_namesakes(now, {user_of(job.owner.record) for job in jobs} - {""})
    if jobs and not any(job.lost_nodes for job in jobs):
        now = replace(now, job_nodes=frozenset(node.name for job in jobs for node in job.nodes))
    now = replace(now, has_ended=any(job.owner.record["phase"] == Phase.ENDED for job in jobs))
    local_entries: list[AuditEntry] = []
    is_local_log_complete = bool(jobs)
    for job in jobs:
        now = replace(now, is_job=True, meanings=tuple(dict.fromkeys((*now.meanings, job.id))))
        now = replace(now, job_ids=(*now.job_ids, job.id))
        for node in job.nodes:
            try:
                audit = fetch(node.endpoint, JOB_AUDIT, job.id)
            except (AgentRefused, AgentUnreachable) as error:
                # The job's present node is essential. An earlier node may be left out.
                if node.is_remote and node is job.owner:
                    raise
                if node.is_remote:
                    gap = f"decisions of {node.name} are missing: {error}"
                    now = replace(now, notes=(*now.notes, gap))
                else:
                    is_local_log_complete = False
                continue
            now = replace(now, power_cap=audit["power_cap"] or now.power_cap)
            if problem := audit.get("trouble"):
                now = replace(now, job_problems=(*now.job_problems, problem))
            if refusal := audit.get("move_refusal"):
                now = replace(now, move_refusals=(*now.move_refusals, refusal))
            # The local node's current decisions are read elsewhere.
            if not node.is_remote:
                local_entries += [
                    AuditEntry(file="", line_number=0, fields=row) for row in audit["entries"]
                ]
            else:
                rules = fetch(node.endpoint, CONTROL_STATUS)
                current = [
                    rule
                    for rule in rules["decisions"]
                    if job.id in (*rule["about"], *rule["target"].split())
                ]
                past = [
                    AuditEntry(file=node.name, line_number=0, fields=row)
                    for row in audit["entries"]
                ]
                now = replace(
                    now,
                    decisions=(*now.decisions, *current),
                    freeze=rules.get("freeze") if node is job.owner else now.freeze,
                    remote_entries=(*now.remote_entries, *past),
                    slowdowns=(*now.slowdowns, *_slowdowns(node.endpoint, (job.id,))),
                    gpu_indices={**rules.get("gpu_indices", {}), **now.gpu_indices},
                )
    return replace(now, local_entries=tuple(local_entries) if is_local_log_complete else None)


def _fetch_current(ctx: click.Context, what: str, socket_path: str | None) -> _CurrentDecisions:
    """Fetch the current decisions about a subject."""
    from esnode.client import AgentRefused, AgentUnreachable
    from esnode.client.routes import fetch
    from esnode.control.audit import AuditEntry, is_about

    try:
        endpoint = control_endpoint(ctx, socket_path)
        document = fetch(endpoint, CONTROL_STATUS)
        jobs = fetch_jobs(endpoint)["jobs"]
        runs = find_runs(endpoint, what)
    except (AgentUnreachable, AgentRefused) as error:
        if is_remote(ctx):  # there is no local audit log to fall back on
            raise
        return _CurrentDecisions(error=str(error), meanings=(what,))

    # The subject may be a job's name, or a GPU's index such as "gpu 3". Find the ids.
    indices = document.get("gpu_indices", {})
    index_text = what.lower().removeprefix("gpu").strip()
    resolved_ids = [str(job["id"]) for job in jobs if job["name"] == what]
    is_job = bool(resolved_ids) or any(job["id"] == what for job in jobs)
    if not runs:  # a bare number is a Slurm job id before it is a GPU index
        resolved_ids += [uuid for uuid, index in indices.items() if str(index) == index_text]
    meanings = (what, *resolved_ids)

    def is_meant(uuid: str) -> bool:
        return uuid in meanings or (what.startswith("GPU-") and uuid.startswith(what))

    return _CurrentDecisions(
        decisions=tuple(
            decision
            for decision in document["decisions"]
            if any(
                is_about(AuditEntry(file="", line_number=0, fields=decision), word)
                for word in meanings
            )
        ),
        meanings=meanings,
        is_job=is_job,
        users_by_job={job["id"]: user_of(job) for job in jobs if job["name"] == what},
        gpu_indices=indices,
        unusable_gpus={
            uuid: reason
            for uuid, reason in document.get("unusable_gpus", {}).items()
            if is_meant(uuid)
        },
        degraded_hardware=tuple(
            condition["message"]
            for condition in document.get("conditions", ())
            if condition.get("kind") == "hardware_degraded" and is_meant(condition["subject"])
        ),
        scheduler_runs=tuple(runs),
        freeze=document.get("freeze")
        if resolved_ids or is_job or what.startswith("GPU-")
        else None,
    )
