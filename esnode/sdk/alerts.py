"""Turns the cluster status into one list of alerts, each with a next step.

`esnode cluster alerts`, `esnode why` and the library all use this list. It merges two sources:

- *warnings*, which the queried agent derives for the cluster, a rack or a node;
- *conditions*, which each node raises about itself and spreads by gossip.

A gossip message is small, so it may omit conditions or replace a message with a generic summary.
Such a node's entry is *abridged*, and its full list is read from the node itself.
"""

from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime
from typing import Any

from cluster.base.members import PRESUMED_UP_STATES, RESPONDING_STATES
from cluster.status.conditions import (
    KIND_TRAITS,
    SHARED_VOLUME_PREFIX,
    ConditionDocument,
    ConditionKind,
    coded_text_of,
)
from esnode.base.clock import monotonic_seconds
from esnode.client import AgentEndpoint, AgentRefused, AgentUnreachable, request_document
from esnode.model.codes import WarningCode, warning_code_of
from esnode.model.documents.cluster import Alert, ClusterStatus, MemberStatus
from esnode.model.readings.ignoring.kinds import can_ignore
from esnode.model.releases import is_unsupported
from esnode.power.report.shadow import OBSERVING_FLAG
from esnode.power.wiring.ids import racks_of_domains

_SEVERITIES = ("critical", "warning", "info")
_THREADS = 16
_DETAIL_SECONDS = 3.0
_ALL_DETAILS_SECONDS = 10.0
_REPLACE_KEY = (
    "Run `esnode cluster operator add NEW_NAME --role ROLE` with the old key's role and racks, "
    "copy its two `operator.*` files over the old ones, add its daily limits again, "
    "then run `esnode cluster operator remove OLD_NAME --keep-limits`."
)
_RENEW = (
    "Run that command where the operator keys are. To renew by itself, rack {rack} needs a working "
    "issuer."
)
_K = ConditionKind
_RACK_KINDS = (
    _K.POWER_LIMIT,
    _K.POWER_LIMIT_UNMET,
    _K.POWER_FALLBACK,
    _K.WIRING_MISMATCH,
    _K.POWER_WITHHELD,
    _K.INVITE_EXPIRING,
    _K.EMERGENCY_THROTTLE,
    _K.POWER_BUDGET_EXCEEDED,
)
"""Every node of a rack reports these."""
_COVERED_KINDS = (_K.RACK_OVER_BUDGET, _K.CLUSTER_FAULT, _K.FROZEN)
"""Conditions that are skipped, because a cluster warning already reports the same problem."""
ROUTINE_KINDS = (_K.POWER_CAPPED, _K.POWER_SHORTAGE)
"""Listed without their figures, so that many nodes share one line."""

_OVERLOAD_CODES = (
    "rack-over-budget",
    "power-cap-ignored",
    "power-budget-exceeded",
    "power-limit-unmet",
    "rack-caps-over-budget",
)
"""These rank above other alerts of their severity, because a breaker may trip."""

_STATUS = "Run `esnode status` on {node}."
_POWER = "Run `esnode power status --rack {rack}`."
_SHARED_VOLUME_STEP = "Free space on that volume, or enlarge it. Jobs of several nodes may use it."
_ONLY_OBSERVED = (
    "The budget is only observed (shadow mode), so no node has a cap. `esnode power status --rack "
    '{rack}` predicts the cost of enforcing it with power_control = "enforce".'
)
_DRAIN = "`esnode cluster drain {node}`"
_DOMAIN = "`esnode power status {node}` shows each node and the cause."
"""The alert of a row or another power domain has the domain's ID as its node."""
NEXT_STEPS = {
    "rack-over-budget": (
        "Run `esnode power status --rack {rack}`. If it shows unaccounted watts, look for "
        "equipment without a slot. If a node draws more than its cap, drain it or power it off."
    ),
    "rack-caps-over-budget": _POWER,
    "rack-unprotected": "`esnode power status` on each node without a confirmed cap names the "
    "cause. Start any stopped agent, and "
    "give a new node a slot with `esnode power join`. A node in shadow mode needs no repair.",
    "rack-condition-unmet": "`esnode power status` in the rack, or on a named node, shows the "
    "details.",
    "rack-shadow-mode": "`esnode report` predicts the gain. To enforce, set power_control = "
    '"enforce" for rack {rack} in esnode_config (Ansible) or config.extra (Helm), and deploy.',
    "control-modes-differ": "`esnode nodes --wide` shows each node's modes. If the difference is "
    "not intended, change them with `esnode config set` on the node, and restart its agent.",
    "control-paused": "Run `esnode control resume` on {node}.",
    "gpus-released": "Once the driver work is done, run `esnode release --resume` on {node}.",
    "users-refused": 'If {node} should run no jobs of other nodes, set jobs_from_peers = "none" on '
    "it and restart its agent.",
    "site-limited": "Set power_raise_limits = true on {node}, and restart its agent. Stop any job "
    "that keeps setting the limits. If the setting is on, run `esnode release`, then "
    "`esnode release --resume` there.",
    "domain-over-budget": _DOMAIN,
    "domain-unprotected": _DOMAIN,
    "rack-dark": "Check the rack's power feed and its switch.",
    "power-cap-ignored": (
        f"Move its jobs with {_DRAIN}, stop those that cannot move with `esnode job stop JOB`, or "
        "power it off. Then repair its driver."
    ),
    "emergency-throttle": "It ends a few minutes after the extra load. If it stays, look for "
    "equipment without a slot.",
    "power-budget-exceeded": (
        "Repair, drain or power off the named nodes, or raise the budget; `esnode power status "
        "--rack {rack}` shows each node's state."
    ),
    "power-limit-unmet": _POWER,
    "power-fallback": "Check the named feed and its meter (`esnode power meter test`), or start "
    "the silent agents. A rehearsal needs no action. The budget returns by itself.",
    "wiring-mismatch": "Trace the cords on that circuit, and move the wrong one or correct the "
    "site file. `esnode power status --rack {rack}` shows every current.",
    "power-withheld": "Start each named node to free its watts. For a node that is powered off, "
    "`esnode power status --rack {rack}` gives the command.",
    "cluster-frozen": "Resume with `esnode cluster unfreeze`.",
    "rack-frozen": "Resume with `esnode cluster unfreeze --rack {rack}`.",
    "freeze-pending": "Run `esnode power status` on {node}, unless this clears in a minute.",
    "power-quarantined": "Run that command. It names any other domain that needs a reset too.",
    "power-gate-closed": "Fix the cause named above; until then no job starts on {node}.",
    "power-meter-unusable": "Run `esnode diagnostics` on {node}, or `esnode power meter test` for "
    "a configured meter.",
    "power-brake": "Check the power supplies and feeds of {node}.",
    "power-shortage": "`esnode power explain {node}` names the budget or peak that limits the "
    "node; `esnode power capacity` for that rack or row shows what a larger one would gain.",
    "gpu-fault": f"Run {_DRAIN}, with `--gpu {{gpu}}` for only that GPU. `esnode status` on the "
    "node names the remedy.",
    "gpu-missing": "Read `esnode events` on {node}, then power-cycle it or reseat the GPU. If the "
    "GPU was removed on purpose, run `esnode node accept-gpus` there.",
    "driver-mismatch": f"Run {_DRAIN}, then reboot it. Until then keep its agent running: a new "
    "one could not set power limits.",
    "fabric-not-ready": "Run `systemctl status nvidia-fabricmanager` on {node}; its version must "
    "match the driver's. In a rack with NVLink switch trays, check those instead.",
    "supply-fault": "Check that supply of {node}, its cord and its feed. The other supplies now "
    "carry the node's whole draw.",
    "hardware-fault": f"Run {_DRAIN}, then replace the named part.",
    "hardware-degraded": "Check the named part of {node}, and its cable or slot. For the NVLink "
    "fabric, check Fabric Manager or the switch trays. Jobs still run there, but may be slow.",
    "udp-blocked": "Allow UDP both ways between the cluster ports of this node and {node}.",
    "gpu-ecc": f"Run {_DRAIN}, with `--gpu {{gpu}}` for only that GPU. Then reset the GPU.",
    "gpu-overheating": f"Check the fans and inlet temperature; {_DRAIN} moves the jobs.",
    "gpu-throttle": "For a power brake, check the supplies and feeds of {node}; else its cooling.",
    "controller-failing": "Read the log of {node}. Report it with `esnode diagnostics --bundle`.",
    "http-unavailable": "Run `esnode status` on {node}, and free the port or repair the "
    "certificate that it names. The agent needs no restart.",
    "service-unavailable": "Run `esnode status` on {node}, and remove the cause that it names.",
    "clock-offset": "Run `timedatectl` on {node} and on a node that it names, and correct the "
    "clock that is wrong.",
    "reboot-loop": "Read the end of `journalctl -b -1` on {node}. `esnode jobs` shows a job "
    "that was running at each crash as interrupted.",
    "alert-undelivered": "Run `esnode cluster alerts --test` on {node}; it prints the receiver's "
    "answer.",
    "scheduler-unavailable": "Check slurmctld or the API server. See `esnode scheduler` there.",
    "policy-firing": "Run `esnode policy status` on {node}.",
    "invite-expiring": "Run `esnode cluster kubernetes secrets --rack RACKS | kubectl apply -f -` "
    "with all racks, and with --site-key or --namespace if you used them before.",
    "resource-low": "`esnode job cancel JOB` frees a job's memory and processes, and with "
    "`--delete-files` its disk space. If no job is named, look for other users of {node}.",
    "folder-hung": "Check that folder's file server, and its mount on {node}. The agent needs no "
    "restart.",
    "failed-source": "Run `esnode diagnostics` on {node}.",
    "stalled-source": "Run `esnode diagnostics` on {node}.",
    "node-failed": "Check the power and the agent of {node}.",
    "node-suspect": "Check the agent and the network of {node}, unless this clears in a minute.",
    "node-degraded": "Check the load and the network of {node}.",
    "node-stale": "Check the load of {node}, and its agent's log.",
    "node-contradicts": "Find the two machines that share this identity, and stop one agent.",
    "cluster-fault": "Run `esnode cluster status` on {node}.",
    "not-kept": "Free space or repair the disk that holds the state directory of {node}.",
    "records-lost": "Check the disk of {node}. Its peers supply the missing records.",
    "no-stream": "Check that the peers of {node} run, and that it can reach their cluster port on "
    "TCP and UDP.",
    "identity": "Review `esnode cluster log`.",
    "certificate-ending": _RENEW,
    "certificate-ended": _RENEW,
    "operator-key-ending": _REPLACE_KEY,
    "operator-key-ended": _REPLACE_KEY,
    "certificate-not-yet": "Correct the clock of {node}.",
    **dict.fromkeys(
        ("disk-busy", "disk-latency", "network-drops", "tcp-retransmissions", "swap"), _STATUS
    ),
}
"""The advice for each alert code. Other alerts need no action, or have it in their message."""
_STANDALONE_STEPS = {
    "gpu-fault": "Stop the jobs on that GPU. `esnode status` on the node names the remedy.",
    "driver-mismatch": "Stop the node's jobs, then reboot it. Until then keep its agent running: "
    "a new one could not set power limits.",
    "hardware-fault": "Stop the node's jobs, then replace the named part.",
    "gpu-ecc": "Stop the jobs on that GPU, then reset it.",
    "gpu-overheating": "Check the fans and inlet temperature.",
    "power-cap-ignored": "Stop the node's jobs, or power it off. Then repair its driver.",
}
"""These replace the steps that drain a node, which needs a cluster."""


def read_alerts(status: ClusterStatus, socket: AgentEndpoint | None) -> dict[str, Any]:
    """Return the alerts document. The control socket reads what gossip has abridged."""
    if socket is not None:
        deadline = monotonic_seconds() + _ALL_DETAILS_SECONDS

        def read(node: MemberStatus) -> None:
            if monotonic_seconds() < deadline:
                _read_conditions(socket, node)

        with ThreadPoolExecutor(_THREADS) as pool:
            list(pool.map(read, filter(is_abridged, status["nodes"])))
    return {
        "schema": "esnode.cluster_alerts/1",
        "alerts": list_alerts(status),
        "incomplete_nodes": [node["name"] for node in status["nodes"] if _is_incomplete(node)],
    }


def _is_incomplete(node: MemberStatus) -> bool:
    is_live = node["state"] in RESPONDING_STATES
    return is_live and (node.get("conditions") is None or bool(node["omitted_condition_count"]))


def is_abridged(node: MemberStatus) -> bool:
    """Whether gossip had no room for one of a live node's conditions or messages."""
    if node["is_asked"] or node["state"] not in RESPONDING_STATES:
        return False
    if _is_incomplete(node) or _lacks_ignore_line(node):
        return True
    return any(
        condition["kind"] == _K.CONDITION_IGNORED  # gossip cuts its subject
        or (condition["kind"] not in ROUTINE_KINDS and _lacks_message(condition))
        for condition in node["conditions"] or ()
        if condition["kind"] in KIND_TRAITS
    )


def _lacks_message(condition: ConditionDocument) -> bool:
    return condition["message"] == coded_text_of(condition)


def _lacks_ignore_line(node: MemberStatus) -> bool:
    """Whether the node can ignore one of its warnings. Gossip has no room for that line."""
    return any(_can_ignore(node, condition) for condition in node["conditions"] or ())


def _can_ignore(node: MemberStatus, condition: ConditionDocument) -> bool:
    if not can_ignore(condition["kind"], condition["subject"]) or condition["severity"] == "info":
        return False
    return bool(node["version"]) and not is_unsupported(node["version"])


def _read_conditions(socket: AgentEndpoint, node: MemberStatus) -> None:
    """Replace a node's gossiped conditions with its own list, if the node can be read."""
    path = f"/v1/control/nodes/{node['id']}?path=/v1/control/rules"
    with suppress(AgentRefused, AgentUnreachable):
        document = request_document(
            socket, path, schema="esnode.control/", timeout_seconds=_DETAIL_SECONDS
        )
        node["conditions"] = document["conditions"]
        node["omitted_condition_count"] = 0


def list_alerts(status: ClusterStatus) -> list[Alert]:
    """Return the cluster's warnings and its nodes' conditions: worst first, racks before nodes."""
    # Warnings that merely repeat a node's condition are dropped below, in favour of the condition.
    from_conditions = {warning_code_of(kind) for kind in KIND_TRAITS if kind not in _COVERED_KINDS}
    racks = {node["name"]: node["rack"] for node in status["nodes"]}
    now = datetime.fromisoformat(status["generated_at"]).timestamp()
    alerts = [alert for node in status["nodes"] for alert in _node_alerts(node, now)]
    loading_racks = domain_racks(status)
    observed_racks = {
        rack["id"]
        for rack in status["racks"]
        if "verdict" in rack and rack["verdict"]["protection"] == "shadow"
    }
    listed = from_conditions | {alert["code"] for alert in alerts}
    for warning in status["warnings"]:
        code = warning["code"]
        subject = warning["subject"]
        if code not in listed:
            is_rack = code.startswith("rack-")
            node = None if is_rack or subject == "cluster" else subject
            rack = subject if is_rack else racks.get(subject)
            severity = warning["severity"]
            text = warning["text"]
            age = warning["since_seconds"]
            alerts.append(make_alert(severity, code, node, rack, "", text, age))
            if code == WarningCode.RACK_OVER_BUDGET and subject in observed_racks:
                alerts[-1]["next_step"] = _ONLY_OBSERVED.format(rack=subject)
            if code.startswith("domain-"):
                alerts[-1] |= {"domain": subject, "racks": loading_racks.get(subject, [])}
    alerts.sort(key=importance)
    unique: dict[object, Alert] = {}
    for alert in alerts:
        # A rack's alert is listed once, although its nodes may word it differently. The exception
        # is unmet conditions, which differ only in their message.
        is_rack = bool(alert["rack"] and not alert["node"])
        is_once = is_rack and alert["code"] != WarningCode.RACK_CONDITION_UNMET
        is_once = is_once or alert["subject"].startswith(SHARED_VOLUME_PREFIX)
        key = alert["code"], alert["node"], alert["rack"], alert["subject"]
        unique.setdefault(key if is_once else (*key, alert["message"]), alert)
    return _without_implied(list(unique.values()))


def domain_racks(status: ClusterStatus) -> dict[str, list[str]]:
    """Return the racks that load each row, feed and circuit."""
    named = {domain["id"]: domain["racks"] for domain in status.get("domains", ())}
    return racks_of_domains(named, (rack["id"] for rack in status["racks"]))


def standalone_alerts(
    name: str, conditions: Iterable[ConditionDocument], now: float
) -> list[Alert]:
    """Return one node's conditions as alerts, worst first, for when there is no cluster status."""
    alerts = []
    for condition in conditions:
        since = condition.get("since_unix_seconds")
        code = warning_code_of(condition["kind"])
        age = None if since is None else max(0.0, now - since)
        alert = make_alert(
            condition["severity"], code, name, None, condition["subject"], condition["text"], age
        )
        alert["next_step"] = _STANDALONE_STEPS.get(code, alert["next_step"])
        alerts.append(_with_ignore_line(alert, condition))
    return sorted(_without_implied(alerts), key=importance)


def _without_implied(alerts: list[Alert]) -> list[Alert]:
    """Drop the notice that a faulty GPU gets no jobs, which repeats the fault's message."""
    implied = {
        (warning_code_of(_K.GPU_EXCLUDED), alert["node"], alert["subject"])
        for alert in alerts
        if alert["code"] == warning_code_of(_K.GPU_FAULT)
    }
    return [
        alert for alert in alerts if (alert["code"], alert["node"], alert["subject"]) not in implied
    ]


def _node_alerts(node: MemberStatus, now: float) -> Iterator[Alert]:
    if node["state"] not in PRESUMED_UP_STATES:
        return  # its last conditions may have ended
    for condition in node.get("conditions") or ():
        kind = condition["kind"]
        since = condition["since_unix_seconds"]
        age = None if since is None else max(0.0, now - since)
        subject = condition["subject"]
        if kind == _K.RESOURCE_LOW and subject.startswith(SHARED_VOLUME_PREFIX):
            # Without a place, the alert stays the same whichever nodes' jobs use the volume.
            code = warning_code_of(kind)
            text = condition["message"]
            alert = make_alert(condition["severity"], code, None, None, subject, text, age)
            yield alert | {"next_step": _SHARED_VOLUME_STEP}
        elif kind not in _COVERED_KINDS and condition["flag"] != OBSERVING_FLAG:
            alert = make_alert(
                condition["severity"],
                warning_code_of(kind),
                None if kind in _RACK_KINDS else node["name"],
                node["rack"],
                subject,
                KIND_TRAITS[kind].summary if kind in ROUTINE_KINDS else condition["message"],
                age,
                condition.get("gpu_index"),
            )
            if _can_ignore(node, condition):
                alert["can_be_ignored"] = True
            yield _with_ignore_line(alert, condition)


def _with_ignore_line(alert: Alert, condition: ConditionDocument) -> Alert:
    """Add the line to a warning. A notice has no effect that it could end."""
    if alert["severity"] != "info" and (line := condition.get("ignore_line")):
        alert["ignore_line"] = line
        alert["can_be_ignored"] = True
    return alert


def make_alert(
    severity: str,
    code: str,
    node: str | None,
    rack: str | None,
    subject: str,
    message: str,
    age_seconds: float | None,
    gpu_index: int | None = None,
) -> Alert:
    """Build an alert's document, with the next step for its code."""
    # Gossip can lack a GPU's index. A drain also accepts the UUID, which is the alert's subject.
    gpu = (subject or "INDEX") if gpu_index is None else gpu_index
    step = NEXT_STEPS.get(code)
    return {
        "severity": severity,
        "code": code,
        "node": node,
        "rack": rack,
        "subject": subject,
        "message": message,
        "age_seconds": age_seconds,
        "next_step": step and step.format(node=node, rack=rack or "RACK", gpu=gpu),
    }


def importance(alert: Alert) -> tuple[int, int, bool, str, float]:
    """Sort key: by severity, then overloads first, racks before nodes, and oldest first."""
    rank = _SEVERITIES.index(alert["severity"]) if alert["severity"] in _SEVERITIES else 1
    overload = len(_OVERLOAD_CODES)
    if alert["code"] in _OVERLOAD_CODES:
        overload = _OVERLOAD_CODES.index(alert["code"])
    age = alert["age_seconds"] or 0.0
    return rank, overload, alert["node"] is not None, alert["code"], -age
