"""The AIOps screen: root causes of slowdowns, and the failure risk of each GPU."""

from cluster.base.structs import replace
from esnode.base.text import UNKNOWN
from esnode.model.codes import INTENDED_LIMITS
from esnode.model.documents.aiops import IncidentRow, RiskRow
from esnode.model.documents.status import NodeStatus
from esnode.model.uncoded_text import cause_code
from esnode.views.console.graphics import bar
from esnode.views.console.panels import Page
from esnode.views.console.screens.common import few, with_gpu_indices
from esnode.views.console.store import EVENTS, View
from esnode.views.console.table import Table
from esnode.views.console.theme import GREEN, LEVELS, level_of
from esnode.views.text.cluster_text import cell_text
from esnode.views.text.events import cause_text
from esnode.views.text.no_gpus import no_gpus_text
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Column


def _next_step(incident: IncidentRow) -> str:
    return next((cause["next_step"] for cause in incident["causes"]), "")


def _confidence(incident: IncidentRow) -> str:
    """Format the confidence as a word.

    The figure only orders the causes, and a percentage would read as a probability.
    """
    value = incident.get("confidence")
    if value is None:
        return UNKNOWN
    if value >= 0.8:
        return "high"
    return "medium" if value >= 0.5 else "low"


def _level(incident: IncidentRow) -> str:
    code = next(map(cause_code, incident["causes"]), None)
    return "info" if incident["ended_ms"] or code in INTENDED_LIMITS else "warning"


def _verdicts(risk: RiskRow) -> str:
    return ", ".join(verdict["action"] for verdict in risk["verdicts"])


_CONFIDENCE: Column[IncidentRow] = fields.ratio("CONFIDENCE", "confidence")
_INCIDENTS: tuple[Column[IncidentRow], ...] = (
    fields.age("AGE", lambda row: row["timestamp_ms"] / 1000),
    fields.text("GPUS", lambda row: ",".join(map(cell_text, row["gpu_indices"])), keeps=5),
    fields.text("STATE", lambda row: "ended" if row["ended_ms"] else "open", keeps=2),
    fields.text("CAUSE", lambda row: cause_text(row["root_cause"]), keeps=ALWAYS),
    replace(_CONFIDENCE, write=lambda row, _: _confidence(row)),
    fields.prose("DETAIL", "details"),
    fields.text("JOBS", lambda row: ", ".join(row["jobs"]), is_wide=True),
    fields.text("NEXT", _next_step, is_wide=True),
)
_RISKS: tuple[Column[RiskRow], ...] = (
    fields.numeric("GPU", "index"),
    fields.numeric("SCORE", "risk_score"),
    fields.text("STATE", lambda row: row["level"].upper(), keeps=ALWAYS),
    fields.text("VERDICT", _verdicts),
    fields.text("FACTORS", lambda row: "; ".join(row["factors"]), is_wide=True),
    fields.text("UUID", "gpu_id", is_wide=True),
)
_FAULTS = (
    fields.age("AGE", "last_at"),
    fields.text("DEVICE", "gpu"),
    fields.text("SEVERITY", "severity", keeps=3),
    fields.numeric("COUNT", "count", keeps=2),
    fields.prose("EVENT", "title", keeps=ALWAYS),
    fields.text("ACTION", "action", keeps=4),
    fields.text("ADVICE", "advice", is_wide=True),
)


def _why_off(status: NodeStatus) -> str:
    return "AIOps is off (enable_aiops = false)." if status["rca_events"] is None else ""


def page(view: View) -> Page:
    """Incidents, risk scores and hardware events."""
    status = view.status
    query = view.of_node(EVENTS)
    incidents = status.get("rca_events") or []
    steps = [f"Next step: {_next_step(row)}" for row in incidents[:1] if _next_step(row)]
    causes = Table(
        "Root-cause analysis",
        _INCIDENTS,
        incidents,
        empty=_why_off(status) or "No RCA events: no sustained slowdown was detected.",
        notes=few(steps, "info"),
        level=_level,
    )
    events = listing["events"][::-1] if (listing := view.read(query)) else []
    faults = Table(
        "GPU and kernel events",
        _FAULTS,
        [row | {"gpu": with_gpu_indices(status, row["gpu"] or "")} for row in events],
        empty=view.why_missing(query) or "None.",
        level=lambda row: level_of(row["severity"]),
    )
    return [[causes], [_risks(status)], [faults]]


def _risks(status: NodeStatus) -> Table[RiskRow]:
    risks = sorted(status.get("risk_assessments") or (), key=lambda row: -(row["risk_score"] or 0))
    factors = [f"GPU {row['index']}: {factor}" for row in risks[:1] for factor in row["factors"]]
    return Table(
        "Failure risk",
        _RISKS,
        risks,
        caption="a score from 0 to 100, not a prediction",
        empty=_why_off(status) or no_gpus_text(status),
        notes=few(factors, "info"),
        identity="gpu_id",
        level=lambda row: level_of(row["level"]),
        graphics={
            "": lambda row: bar(row["risk_score"], None, 100, LEVELS.get(row["level"], GREEN))
        },
    )
