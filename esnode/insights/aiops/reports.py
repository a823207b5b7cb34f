"""The AIOps results of one node, and the document that combines several nodes."""

from collections.abc import Mapping

import msgspec

from esnode.insights.aiops.model import Incident
from esnode.insights.aiops.risk_tracker import Assessment
from esnode.model.documents.aiops import AiopsResults, RiskRow
from esnode.model.routes.node import AIOPS


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """One node's results."""

    incidents: list[Incident] = []
    assessments: list[Assessment] = []
    warnings: list[str] = []


def describe_reports(reports: Mapping[str, Report], unreachable: Mapping[str, str]) -> AiopsResults:
    """Combine reports by node name, with the newest incident and the highest risk first."""
    nodes = sorted(reports)
    incidents = [(node, incident) for node in nodes for incident in reports[node].incidents]
    gpus = [(node, gpu) for node in nodes for gpu in reports[node].assessments]
    incidents.sort(key=lambda pair: -pair[1].timestamp_ms)
    gpus.sort(key=lambda pair: -(pair[1].risk_score or 0))
    return {
        "schema": AIOPS.schema,
        "rca_events": [{"node": node, **incident.describe()} for node, incident in incidents],
        "risk_assessments": [{"node": node, **describe_risk(gpu)} for node, gpu in gpus],
        "warnings": [f"{node}: {text}" for node in nodes for text in reports[node].warnings],
        "unreachable": dict(unreachable),
    }


def describe_risk(gpu: Assessment) -> RiskRow:
    """Return a GPU's risk assessment as JSON."""
    return {
        "gpu_id": gpu.gpu_id,
        "index": gpu.index,
        "risk_score": gpu.risk_score,
        "level": gpu.level,
        "factors": list(gpu.factors),
        "verdicts": [
            {"action": verdict.action, "reason": verdict.reason} for verdict in gpu.verdicts
        ],
        "unavailable": list(gpu.unavailable),
        "failure_probability": None,
    }
