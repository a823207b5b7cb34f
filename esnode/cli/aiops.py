"""`esnode aiops`: GPU slowdowns with their causes, and GPU failure risk."""

import json
from collections import Counter
from collections.abc import Mapping

import click

from esnode.base.text import UNKNOWN, number
from esnode.cli.shared.context import EXIT_DEGRADED
from esnode.cli.shared.groups import CommandGroup
from esnode.cli.shared.options import exits_on_error, note, query_endpoint
from esnode.cli.shared.since import with_since
from esnode.cli.shared.text import echo, fitted, terminal_width
from esnode.jobs.model.references import refers_to
from esnode.model.documents.aiops import AiopsResults, NodeIncident, NodeRisk
from esnode.sdk.base.errors import parsing_response
from esnode.sdk.insights import fetch_results
from esnode.views.text.incidents import format_incident
from esnode.views.text.text import sanitize_document, table

_with_cluster = click.option("--cluster", "is_cluster", is_flag=True, help="Query every node.")
_with_json = click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.aiops/1).")


@click.group(cls=CommandGroup)
def aiops() -> None:
    """Explain GPU slowdowns, and show GPU failure risk.

    \b
      esnode aiops rca --since 1h
      esnode aiops risk --cluster

    Exit codes: 0 success, 1 some nodes did not answer, 2 usage error, 3 agent unreachable.
    """


@aiops.command()
@with_since
@click.option("--job", help="Only slowdowns of this job, pod or systemd unit.")
@_with_cluster
@_with_json
@click.pass_context
@exits_on_error
def rca(
    ctx: click.Context, since: float | None, job: str | None, *, is_cluster: bool, as_json: bool
) -> None:
    """List sustained slowdowns, with their likely causes and a next step.

    \b
      esnode aiops rca
      esnode aiops rca --cluster --job train
    """
    endpoint = query_endpoint(ctx)
    with parsing_response(endpoint.shown):
        document = fetch_results(endpoint, is_cluster=is_cluster)

        incidents = [
            incident
            for incident in document["rca_events"]
            if _lasted_until(incident, since) and (not job or refers_to(job, incident["jobs"]))
        ]
        output = _without(document, "risk_assessments") | {"rca_events": incidents}
        nothing = "No matching slowdowns." if job or since else "No slowdowns detected."
        text = (
            "\n\n".join(
                format_incident(incident, terminal_width()) for incident in reversed(incidents)
            )
            or nothing
        )
        _finish(ctx, document, output, text, as_json=as_json)


@aiops.command()
@_with_cluster
@_with_json
@click.pass_context
@exits_on_error
def risk(ctx: click.Context, *, is_cluster: bool, as_json: bool) -> None:
    """Score each GPU's recent hardware problems from 0 to 100.

    The score is not a prediction: most flagged GPUs do not fail. VERDICT is separate, and shows
    what the vendor's rules require.

    \b
      esnode aiops risk --cluster
    """
    endpoint = query_endpoint(ctx)
    with parsing_response(endpoint.shown):
        document = fetch_results(endpoint, is_cluster=is_cluster)
        output = _without(document, "rca_events")
        gpus = sanitize_document(document["risk_assessments"])
        _finish(
            ctx,
            document,
            output,
            _format_risk(gpus) if gpus else "No GPUs are reporting.",
            as_json=as_json,
        )


def _lasted_until(incident: NodeIncident, since: float | None) -> bool:
    """Whether an incident is ongoing, or ended at or after a Unix time."""
    return since is None or incident["ended_ms"] is None or incident["ended_ms"] >= since * 1000


def _format_risk(gpus: list[NodeRisk]) -> str:
    rows = []
    details = []
    for gpu in gpus:
        index = number(gpu["index"])
        verdicts = gpu["verdicts"]
        actions = ", ".join(dict.fromkeys(verdict["action"] for verdict in verdicts)) or UNKNOWN
        factors = ", ".join(gpu["factors"]) or UNKNOWN
        rows.append(
            (
                gpu["node"],
                index,
                gpu["gpu_id"][:12],
                number(gpu["risk_score"]),
                gpu["level"],
                actions,
                factors,
            )
        )
        details += [
            f"{gpu['node']} GPU {index} needs {verdict['action']}: {verdict['reason']}"
            for verdict in verdicts
        ]
    missing = Counter(", ".join(gpu["unavailable"]) for gpu in gpus if gpu["unavailable"])
    details += [
        f"Not reported by {count} of {len(gpus)} GPUs: {names}." for names, count in missing.items()
    ]
    header = ("NODE", "GPU", "UUID", "SCORE", "LEVEL", "VERDICT", "FACTORS")
    return "\n".join([table(header, rows, right=(1, 3)), "", *map(fitted, details)]).rstrip()


def _without(document: AiopsResults, omitted: str) -> dict[str, object]:
    return {key: value for key, value in document.items() if key != omitted}


def _finish(
    ctx: click.Context,
    document: AiopsResults,
    output: Mapping[str, object],
    text: str,
    *,
    as_json: bool,
) -> None:
    echo(json.dumps(output, indent=2) if as_json else text)
    for warning in document["warnings"]:
        note(f"warning: {warning}")
    for node, reason in document["unreachable"].items():
        note(f"warning: {node} did not answer ({reason})")
    if document["unreachable"]:
        ctx.exit(EXIT_DEGRADED)
