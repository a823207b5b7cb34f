"""The place and the text of an alert, and which alerts share one line."""

from collections.abc import Sequence

from cluster.status.conditions import ConditionKind
from esnode.model.codes import warning_code_of
from esnode.model.documents.cluster import Alert
from esnode.model.hidden_names import HIDDEN
from esnode.views.text.cluster_text import cell_text
from esnode.views.text.sentences import sentence

_HOT = warning_code_of(ConditionKind.OVERHEATING)
_EXCLUDED = warning_code_of(ConditionKind.GPU_EXCLUDED)
_EFFECTS = {
    _HOT: tuple(
        map(
            warning_code_of,
            (ConditionKind.GPU_THROTTLE, ConditionKind.GPU_EXCLUDED, ConditionKind.GPU_TOO_HOT),
        )
    ),
    warning_code_of(ConditionKind.GPU_FAULT): (warning_code_of(ConditionKind.GPU_MISSING),),
}
"""For the code of a GPU's alert: the codes that only repeat it for the same GPU."""
_CAPPED = warning_code_of(ConditionKind.POWER_CAPPED)
_IDLE_CONTROLLER_CODES = tuple(
    map(warning_code_of, (ConditionKind.OBSERVE, ConditionKind.RATE_LIMITED))
)


def one_for_each_cause(alerts: Sequence[Alert]) -> list[Alert]:
    """Merge the effects of a GPU's fault into the fault's alert. Documents keep them all."""
    merged = [alert.copy() for alert in alerts]
    causes: dict[str | None, list[Alert]] = {}
    for alert in merged:
        if alert["code"] in _EFFECTS:
            causes.setdefault(alert["node"], []).append(alert)
    return [alert for alert in merged if not _merge(alert, causes.get(alert["node"], ()))]


def _merge(alert: Alert, causes: Sequence[Alert]) -> bool:
    """Add what an alert says to its cause; return False if none of `causes` explains it."""
    code = alert["code"]
    for cause in causes:
        # An alert has no subject if gossip had room only for its flag.
        if code in _EFFECTS[cause["code"]] and alert["subject"] in ("", cause["subject"]):
            if code == _EXCLUDED:
                cause["message"] += "; it gets no new jobs"
            return True
    hot = [cause for cause in causes if cause["code"] == _HOT]
    if hot and code in _IDLE_CONTROLLER_CODES and alert["subject"] == "thermal":
        hot[0]["next_step"] = f"{hot[0]['next_step']} {alert['message']}"
        return True
    # The notice says "as intended", but the cap of a hot GPU may be the reaction to its heat.
    return bool(hot) and code == _CAPPED


def alert_place(alert: Alert) -> str:
    """Name the node, the rack or the cluster that an alert is about."""
    return alert["node"] or (f"rack {alert['rack']}" if alert["rack"] else "cluster")


def alert_text(alert: Alert) -> str:
    """Return an alert's message, with its subject unless the message names it."""
    message = cell_text(alert["message"])
    subject = alert["subject"]
    is_named = subject in ("", HIDDEN) or subject in message or message.startswith("GPU ")
    names = (subject, alert["node"], alert["rack"])
    return sentence(message, names) + ("" if is_named else f" ({cell_text(subject)})")
