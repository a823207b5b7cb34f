"""Decides which alerts to announce as firing or resolved. No I/O.

A rack is *dark* if none of its nodes can be reached. A node is *isolated* if it reaches no other
member. An alert is *visible* if this node would see it were it still active; an alert that is not
visible is never resolved.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Annotated, NamedTuple

import msgspec

from cluster.base.members import SILENT_STATES, MemberState
from esnode.base.inputs.ranges import range_list
from esnode.model.codes import WarningCode
from esnode.model.documents.cluster import Alert, ClusterStatus, MemberStatus
from esnode.sdk.alerts import list_alerts
from esnode.views.text.alert_advice import full_advice
from esnode.views.text.alerts import alert_place, alert_text

HOLD_SECONDS = {"critical": 15.0, "warning": 65.0}
"""How long an alert must last. An agent's restart is over in a minute, and must not notify."""
CLEAR_SECONDS = 30.0
"""How long an alert must be absent to count as resolved, so that flapping is one event."""
ANNOUNCED_MAX = 60
"""Bounds the messages of a large outage, and keeps the state within one request to a peer."""
TOO_MANY = "too-many-alerts"
ISOLATED = "node-isolated"
_NOT_SENT = (WarningCode.NODE_SUSPECT, "policy-firing")
"""A suspicion ends within seconds, one way or the other. Policies send their own alerts."""
_SUMMARY_BYTES_MAX = 300
_NAME_RUNS_MAX = 8
_Name = Annotated[str, msgspec.Meta(max_length=128)]


class AlertKey(NamedTuple):
    """Identifies an event. Its message and severity may change while it lasts."""

    code: _Name
    node: _Name
    rack: _Name
    subject: _Name


class Announced(msgspec.Struct, frozen=True, array_like=True):
    """An alert that the receiver knows as firing. The fields are sent to peers."""

    key: AlertKey
    severity: _Name
    summary: Annotated[str, msgspec.Meta(max_length=_SUMMARY_BYTES_MAX)]
    started_unix_seconds: Annotated[int, msgspec.Meta(ge=0, le=2**37)]


class Observation(NamedTuple):
    """The alerts that a node sees, and which others it could see if they were active."""

    alerts: Sequence[Alert]
    is_visible: Callable[[AlertKey], bool]


class Change(NamedTuple):
    """A notification that is due."""

    alert: Announced
    is_resolved: bool = False
    next_step: str = ""


def observe_cluster(status: ClusterStatus) -> Observation:
    """Reduce a cluster's alerts to one for each event."""
    own_name = status["asked"]["name"]
    alerts = list_alerts(status)
    failed = {node["name"] for node in status["nodes"] if node["state"] == MemberState.FAILED}
    if status["cluster"]["state"] == "isolated":
        # This node cannot tell its own network's failure from that of all the others.
        local = [
            alert
            for alert in alerts
            if alert["node"] == own_name and alert["code"] != WarningCode.UNANSWERED
        ]
        return observe_node(own_name, [_isolation(status, failed), *local])
    dark_racks = {rack["id"] for rack in status["racks"] if rack["state"] == "dark"}
    silent_nodes = {
        node["name"]
        for node in status["nodes"]
        if node["state"] in SILENT_STATES or _may_omit_warnings(node)
    }

    def is_visible(key: AlertKey) -> bool:
        # A dead node reports no condition, which does not mean that its GPU was repaired.
        return key.node not in silent_nodes and (
            key.rack not in dark_racks or key.code == WarningCode.RACK_DARK
        )

    # The alert of a dark rack stands for the alerts of its nodes.
    events = [alert for alert in alerts if not (alert["node"] and alert["rack"] in dark_racks)]
    return Observation(events, is_visible)


def _may_omit_warnings(node: MemberStatus) -> bool:
    """Gossip carries a node's most severe conditions first."""
    if not node.get("omitted_condition_count"):
        return False
    return all(condition["severity"] != "info" for condition in node["conditions"] or ())


def observe_node(name: str, alerts: Sequence[Alert]) -> Observation:
    """Describe the view of a node that sees only itself."""
    return Observation(alerts, lambda key: key.node == name)


def _isolation(status: ClusterStatus, failed: Iterable[str]) -> Alert:
    own = status["asked"]
    return {
        "severity": "critical",
        "code": ISOLATED,
        "node": own["name"],
        "rack": own["rack"],
        "subject": "",
        "message": f"cannot reach {range_list(failed, _NAME_RUNS_MAX) or 'any other member'}",
        # As patient as the alert of a failed node, because a restart of the only peer looks alike.
        "age_seconds": None,
        "next_step": f"Check those nodes' power and agents, and the network of {own['name']}.",
    }


class AlertTracker:
    """Compares the active alerts with what one receiver has been told."""

    def __init__(self) -> None:
        self.announced: dict[AlertKey, Announced] = {}
        self._present_since: dict[AlertKey, float] = {}
        self._absent_since: dict[AlertKey, float] = {}

    def changes(self, observation: Observation, now: float, unix_seconds: float) -> list[Change]:
        """Return the notifications that are due, for alerts that fire and for those that resolved.

        A change stays due until `confirm`, so a failed delivery is repeated. An alert fires once it
        has lasted for its hold time, and resolves once it has been absent for `CLEAR_SECONDS`.
        """
        active: dict[AlertKey, Alert] = {}
        for alert in observation.alerts:
            if alert["severity"] in HOLD_SECONDS and alert["code"] not in _NOT_SENT:
                active.setdefault(key_of(alert), alert)
        self._present_since = {key: self._present_since.get(key, now) for key in active}
        lasting = {key: alert for key, alert in active.items() if self._has_lasted(key, alert, now)}
        lasting = self._bounded(lasting)

        # An alert counts as absent only while this node could see it. Otherwise a loss of contact
        # would resolve it.
        gone = (key for key in self.announced if key not in active and key not in lasting)
        self._absent_since = {
            key: self._absent_since.get(key, now)
            for key in gone
            if observation.is_visible(key) or key.code == TOO_MANY
        }

        firing = [
            Change(
                self._announcement(key, alert, now, unix_seconds),
                next_step=full_advice(alert),
            )
            for key, alert in lasting.items()
            if self._is_news(key, alert)
        ]
        resolved = [
            Change(self.announced[key], is_resolved=True)
            for key, since in self._absent_since.items()
            if now - since >= CLEAR_SECONDS
        ]
        return [*firing, *resolved]

    def confirm(self, changes: Iterable[Change]) -> None:
        """Note that the receiver has accepted these."""
        for change in changes:
            if change.is_resolved:
                self.announced.pop(change.alert.key, None)
            else:
                self.announced[change.alert.key] = change.alert

    def merge(self, announced: Iterable[Announced]) -> None:
        """Add what another sender has announced."""
        for alert in announced:
            if len(self.announced) <= ANNOUNCED_MAX:
                self.announced.setdefault(alert.key, alert)

    def follow(self, announced: Iterable[Announced]) -> None:
        """Copy the sender's state, to continue from there if the sender dies."""
        self.announced = {alert.key: alert for alert in announced}
        self._present_since = {}
        self._absent_since = {}

    def _has_lasted(self, key: AlertKey, alert: Alert, now: float) -> bool:
        seconds = max(alert["age_seconds"] or 0.0, now - self._present_since[key])
        return seconds >= HOLD_SECONDS["warning" if key.code == ISOLATED else alert["severity"]]

    def _is_news(self, key: AlertKey, alert: Alert) -> bool:
        """An event is announced once, and again only if it becomes critical."""
        known = self.announced.get(key)
        return known is None or (known.severity != "critical" and alert["severity"] == "critical")

    def _bounded(self, lasting: Mapping[AlertKey, Alert]) -> dict[AlertKey, Alert]:
        """Keep the worst new alerts that fit, and add one alert that stands for the others."""
        overflow = AlertKey(TOO_MANY, "", "", "")
        room = max(0, ANNOUNCED_MAX - len(self.announced.keys() - {overflow}))
        omitted = [key for key in lasting if key not in self.announced][room:]
        omitted_keys = set(omitted)
        bounded = {key: alert for key, alert in lasting.items() if key not in omitted_keys}
        if omitted:
            bounded[overflow] = {
                "severity": lasting[omitted[0]]["severity"],
                "code": TOO_MANY,
                "node": None,
                "rack": None,
                "subject": "",
                "message": f"{len(omitted):,} more alerts are active, and are not sent one by one",
                "age_seconds": 0.0,
                "next_step": "Run `esnode cluster alerts`.",
            }
        return bounded

    def _announcement(
        self, key: AlertKey, alert: Alert, now: float, unix_seconds: float
    ) -> Announced:
        age_seconds = max(alert["age_seconds"] or 0.0, now - self._present_since.get(key, now))
        return Announced(
            key=key,
            severity=alert["severity"],
            summary=_shortened(f"{alert_place(alert)}: {alert_text(alert)}"),
            started_unix_seconds=max(0, round(unix_seconds - age_seconds)),
        )


def _shortened(summary: str) -> str:
    """Cut a long summary after a word."""
    encoded = summary.encode(errors="replace")
    if len(encoded) <= _SUMMARY_BYTES_MAX:
        return encoded.decode()
    start = encoded[: _SUMMARY_BYTES_MAX - 4].decode(errors="ignore")
    return f"{start.rpartition(' ')[0] or start} ..."


def key_of(alert: Alert) -> AlertKey:
    """Return what identifies an alert over time, with each part cut to a bounded length."""
    texts = alert["code"], alert["node"] or "", alert["rack"] or "", alert["subject"]
    return AlertKey(
        *(text.encode(errors="replace")[:128].decode(errors="ignore") for text in texts)
    )
