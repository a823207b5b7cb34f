"""``esnode job explain``: a job's state, placement score and guardrail decisions.

The command combines four documents: the job's status, this node's placement checks and score for
the job, the candidate nodes of the last cluster-wide placement, and the decisions of the
*guardrails*, which allow or refuse automatic actions such as preemption.

A node's score is a weighted sum of *terms*. An NVLink *island* is a set of GPUs that are connected
to each other. A job is in phase ``gone`` once it has migrated away.
"""

import json
from typing import TYPE_CHECKING

import click

from esnode.base.text import duration, watts_text
from esnode.cli.jobs.client import fetch_job
from esnode.cli.jobs.placement_table import places_table, term_name, term_value
from esnode.cli.jobs.routing import locate_job, with_routing
from esnode.cli.jobs.submit.secrets import without_values
from esnode.cli.shared.options import control_endpoint, exits_on_error
from esnode.cli.shared.text import echo
from esnode.model.documents.control import ControlDecision
from esnode.model.documents.jobs import (
    GpuModelSpeed,
    JobDocument,
    JobExplanation,
    ShownJob,
)
from esnode.model.documents.migrations import MigrationOptions
from esnode.model.job_states import LIVE_PHASES, OWNED_PHASES, Phase
from esnode.model.routes.control import CONTROL_STATUS
from esnode.model.routes.jobs import EXPLAIN_JOB
from esnode.model.routes.migration import MIGRATION_OPTIONS
from esnode.sdk.jobs.job_search import whereabouts
from esnode.sdk.jobs.jobs import fetch_trace
from esnode.views.text.decisions import verdict_line
from esnode.views.text.gpu_names import named_gpus
from esnode.views.text.jobs.causes import power_cap_line
from esnode.views.text.jobs.table import job_state
from esnode.views.text.jobs.training import figure
from esnode.views.text.text import one_line, sanitize_document, table

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

EXPLAINED_SCHEMA = "esnode.job_explained/"
OPTIONS_SCHEMA = "esnode.migration_options/"
SHARED = {
    "nvlink": "are one NVLink island",
    "switch": "are behind one PCIe switch",
    "numa": "are on one NUMA node",
    "model": "are the same model, but share no NVLink island, PCIe switch or NUMA node",
    "mixed": "are of mixed models: no better set was free",
}
"""Describes the closest connection that all GPUs of a job share."""
_SCORE_LEGEND = (
    "POINTS is RATIO x WEIGHT. RATIO compares a value with the best node's, from 0 to 1.",
    "This node is scored alone, so RATIO is 1, or 0 for an unknown value.",
    "Fragmentation is the change in free GPUs of partly used NVLink islands; fewer is better.",
)


@click.command()
@click.argument("job")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON document.")
@with_routing
@click.pass_context
@exits_on_error
def explain(ctx: click.Context, job: str, socket_path: str | None, *, as_json: bool) -> None:
    """Explain why JOB is waiting or how it was placed, with its score breakdown.

    A running job is scored as if it were being placed now, with its own resources free.

    \b
      esnode job explain ticker
    """
    located = locate_job(ctx, socket_path, job)
    endpoint = located.owner.endpoint
    document: ShownJob = {
        **fetch_job(endpoint, located.id),
        "node_name": located.owner.name or None,
    }
    untraced = ""
    if document["phase"] == Phase.GONE and document["to_node"]:
        trace = fetch_trace(endpoint, document["id"])
        document["to_node"] = trace["node_name"]
        if trace["trouble"]:
            untraced = whereabouts(control_endpoint(ctx, socket_path), document["id"], trace, "")
    explained = _explained(endpoint, document)
    candidates = _fetch_candidates(endpoint, document)
    for node in located.nodes[:-1]:
        if not node.is_remote:  # the node that placed the job knows why
            candidates = candidates or _fetch_candidates(node.endpoint, document)
    decisions, indices = _decisions(endpoint, document["id"])
    if as_json:
        document = without_values(document)
        echo(
            json.dumps({**explained, "job": document, "places": candidates, "decisions": decisions})
        )
        return
    # For a finished job, show only the actions that were executed.
    # Only an executed action has a `ticket`.
    shown_decisions = [
        decision
        for decision in decisions
        if decision["ticket"] or document["phase"] in OWNED_PHASES
    ]
    decision_lines = dict.fromkeys(
        named_gpus(_decision_line(entry, document["id"]), indices) for entry in shown_decisions
    )
    candidate_lines = _candidate_lines(candidates)
    power = [f"  {power_cap_line(cap)}"] if (cap := explained.get("power_cap")) else []
    for line in (
        *_state_lines(document, untraced),
        *power,
        *_placement_lines(document, explained),
        *candidate_lines,
        *decision_lines,
    ):
        echo(line)


def _explained(endpoint: AgentEndpoint, document: JobDocument) -> JobExplanation:
    from esnode.client.routes import fetch

    if document["phase"] not in OWNED_PHASES:
        return {"schema": f"{EXPLAINED_SCHEMA}1", "terms": [], "filters": [], "gpus": []}
    return fetch(endpoint, EXPLAIN_JOB, document["id"])


def _fetch_candidates(endpoint: AgentEndpoint, document: JobDocument) -> MigrationOptions | None:
    """Fetch the results of the last cluster placement attempt; None if there was none."""
    from esnode.client.routes import fetch

    response = fetch(endpoint, MIGRATION_OPTIONS, document["id"])
    return response if response["options"] else None


def _candidate_lines(candidates: MigrationOptions | None) -> list[str]:
    """Format the placement candidates."""
    if candidates is None:
        return []
    head = f"  placement candidates, {duration(candidates['age_seconds'])} ago:"
    lines = [f"    {line}" for line in places_table(candidates["options"]).split("\n")]
    if candidates["silent"]:
        lines.append(f"    no answer: {', '.join(candidates['silent'])}")
    if others := candidates.get("not_asked_count"):
        lines.append(f"    not queried: {others} more (too small, full, or over the query limit)")
    return [head, *lines]


def _decisions(
    endpoint: AgentEndpoint, job: str
) -> tuple[list[ControlDecision], dict[str, int | None]]:
    """Fetch recent guardrail decisions about the job, and GPU indices by UUID."""
    from esnode.client.routes import fetch

    document = fetch(endpoint, CONTROL_STATUS)
    about = [
        decision
        for decision in document["decisions"]
        if job in (*decision["about"], *decision["target"].split())
    ]
    return about, document.get("gpu_indices", {})


def _state_lines(document: ShownJob, untraced: str = "") -> list[str]:
    """Describe a job's state, why it waits, its last transition and its present problem.

    `untraced` completes "the job ..." if the job was sent to a node that gives no answer.
    """
    document = sanitize_document(document)
    name = f"{document['name']} ({document['id']})"
    if untraced:
        lines = [f"{name} {one_line(untraced)}."]
    elif document["phase"] == Phase.GONE and document["to_node"]:
        command = f"`esnode job explain {document['id']}`"
        lines = [f"{name} was sent to {document['to_node']}; run {command} on that node."]
    elif document["phase"] == Phase.ENDED:
        lines = [f"{name} has ended: {job_state(document)}."]
    else:
        place = f" on {document['node_name']}" if document.get("node_name") else ""
        lines = [f"{name} is {document['state']}{place}."]
    if document["phase"] == Phase.QUEUED and not document["waits"]:
        lines.append("The scheduler will evaluate it within a second.")
    lines += [f"  waits: {line}" for line in document["waits"]]
    if document["reason"]:
        lines.append(f"  last:  {document['reason']}")
    if document["trouble"]:
        lines.append(f"  now:   {document['trouble']}")
    if document["promised_by"] and document["phase"] == Phase.QUEUED:
        lines.append(f"  preempted; due to restart by {document['promised_by']}")
    return lines


def _placement_lines(document: JobDocument, explained: JobExplanation) -> list[str]:
    """Format the failed placement filters, GPU availability and score terms."""
    # A failed filter is not repeated if it is already shown as a reason for waiting.
    wait_reasons = " ".join(document["waits"])
    failed_filters = [check for check in explained["filters"] if check["line"] not in wait_reasons]
    is_live = document["phase"] in LIVE_PHASES
    if not is_live and any(check["rule"] in ("node", "rack") for check in explained["filters"]):
        return []  # the job may not run on this node, so its GPUs and score are irrelevant
    lines = [
        f"  {'queued now, it would wait' if is_live else check['rule']}: {check['line']}"
        for check in failed_filters
    ]
    if document["gpu_count"]:
        lines += _gpus(explained)
        lines += (f"  {one_line(_model_line(model))}" for model in explained.get("models", ()))

    rows = [
        (
            term_name(term),
            term_value(term),
            *(f"{term[name]:.2f}" for name in ("ratio", "weight", "contribution")),
        )
        for term in explained["terms"]
    ]
    if not rows:
        return lines
    total = sum(term["contribution"] for term in explained["terms"])
    as_if = (
        f" if the job were scheduled now{_elsewhere(explained)}" if is_live or wait_reasons else ""
    )
    text = table(("TERM", "VALUE", "RATIO", "WEIGHT", "POINTS"), rows, right=(1, 2, 3, 4))
    head = f"  this node scores {total:.2f} points{as_if}:"
    return [*lines, head, *(f"    {line}" for line in (*text.split("\n"), *_SCORE_LEGEND))]


def _model_line(model: GpuModelSpeed) -> str:
    """Say how fast a GPU model is for the job, and how that is known."""
    name = model["model"]
    if (unit := model["unit"]) and (units_per_joule := model["units_per_joule"]):
        rate = f"{figure(model['units_per_second'])} {unit}/s"
        efficiency = f"{figure(1 / units_per_joule)} J/{unit.removesuffix('s')}"
        return f"{name}: {rate}, {efficiency} (measured for this job)"
    if model["h100_ratio"] is None:
        return f"{name}: speed unknown, because the driver reports no power limit"
    source = "estimated from the driver's data" if model["source"] == "estimated" else "data sheet"
    draw = f"; assumed to draw {watts_text(model['draw_watts'])}" if model["draw_watts"] else ""
    return f"{name}: {figure(model['h100_ratio'])} x the speed of an H100 ({source}){draw}"


def _elsewhere(explained: JobExplanation) -> str:
    """Name the GPUs that the job would get now, if they differ from its current ones."""
    now = explained.get("gpus_now") or ()
    gpus = explained.get("gpus", ())
    if not now or {gpu["gpu"] for gpu in gpus if gpu["is_its"]} == set(now):
        return ""
    return f" on GPU {', '.join(str(gpu['index']) for gpu in gpus if gpu['gpu'] in now)}"


def _gpus(explained: JobExplanation) -> list[str]:
    """Format the availability of each GPU for the job."""
    lines = []
    for gpu in explained.get("gpus", ()):
        margin = gpu["margin_celsius"]
        side = "below" if margin is None or margin >= 0 else "above"
        margin_text = "" if margin is None else f", {abs(margin):.0f} C {side} its limit"
        state = "runs this job" if gpu["is_its"] else gpu["refusal"] or f"is free{margin_text}"
        lines.append(f"    GPU {gpu['index']} {state}{margin_text if gpu['is_its'] else ''}")
    shared = SHARED.get(explained.get("gpus_share", ""))
    return lines + ([f"  its GPUs {shared}"] if shared else [])


def _decision_line(decision: ControlDecision, job: str) -> str:

    to_whom = "" if decision["target"] == f"job {job}" else f": {decision['target']}"
    return (
        f"  rules: {decision['feature']}: {decision['action']}{to_whom}  {verdict_line(decision)}"
    )
