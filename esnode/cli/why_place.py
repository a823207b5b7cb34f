"""What `esnode why` says about a node, a rack, and the budget that holds a node back."""

from collections.abc import Sequence
from typing import NamedTuple

import click

from cluster.base.members import RESPONDING_STATES
from cluster.power.domain_ids import is_rack_domain
from cluster.status.conditions import GPU_DRAIN_KINDS
from esnode.base.inputs.names import fold_name
from esnode.base.inputs.ranges import range_list
from esnode.cli.power.explain import explanation
from esnode.client import (
    AgentEndpoint,
    AgentRefused,
    AgentUnreachable,
    problems_query,
)
from esnode.client.routes import fetch
from esnode.model.documents.cluster import Alert, ClusterStatus, MemberStatus
from esnode.model.documents.power import NodePowerStatus
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.model.routes.power import NODE_POWER
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.wiring.ids import is_circuit_domain
from esnode.sdk.alerts import list_alerts
from esnode.views.text.alerts import alert_place, alert_text
from esnode.views.text.power.budget_advice import budget_advice
from esnode.views.text.power.verdict import verdict_lines
from esnode.views.text.power.watt_holders import binding_domain, watt_holders

_ALERTS_MAX = 10
_UNFOLDED_MAX = 3
"""A few alerts of one kind keep their own lines, because their remedies can differ."""


class Place(NamedTuple):
    """The explanation of a node or a rack."""

    kind: str
    name: str
    sentences: list[str]


def explain_place(ctx: click.Context, endpoint: AgentEndpoint, text: str) -> Place | None:
    """Explain the node or rack with this name; None if there is none. A node takes precedence.

    The explanation gives the place's state, then advice if it is short of power, then its alerts.
    """
    name = fold_name(text)
    if (cluster := _read_cluster(endpoint, name)) is None:
        return None
    nodes = [node for node in cluster["nodes"] if node["name"] == name]
    rack = next((row for row in cluster["racks"] if row["id"] == name), None)
    if nodes:
        kind = "node"
        sentences = _explain_node(ctx, endpoint, nodes)
    elif rack is not None:
        nodes = [node for node in cluster["nodes"] if node["rack"] == name]
        kind = "rack"
        sentences = [f"See `esnode power status {name}`."]  # not every rack has a verdict
        if "verdict" in rack:
            verdict, *details = verdict_lines(rack["verdict"])
            sentences = [
                f"Rack {name}: {verdict}.",
                *(f"{detail[:1].upper()}{detail[1:].removesuffix('.')}." for detail in details),
            ]
    else:
        return None

    # Advise on the first live node that is short of power.
    capped_nodes = (
        node
        for node in nodes
        if node["state"] in RESPONDING_STATES and "power_shortage" in _kinds(node)
    )
    if node := next(capped_nodes, None):
        # A node's explanation names the holders already.
        sentences += filter(None, _advice(endpoint, node, with_holders=kind == "rack").split("\n"))
    if kind == "node":
        conditions = (condition for node in nodes for condition in node.get("conditions") or ())
        sentences += (one["message"] for one in conditions if one["kind"] in GPU_DRAIN_KINDS)
    alerts = [
        alert
        for alert in list_alerts(cluster)
        if alert["severity"] != "info" and alert["node" if kind == "node" else "rack"] == name
    ]
    return Place(kind, name, [*sentences, *alert_lines(alerts)])


def alert_lines(alerts: Sequence[Alert]) -> list[str]:
    """Give one line to many alerts of one kind, with the first as their example."""
    groups: dict[tuple[str, str], list[Alert]] = {}
    for alert in alerts:
        groups.setdefault((alert["severity"], alert["code"]), []).append(alert)
    shown: list[list[Alert]] = []
    for group in groups.values():
        shown += [group] if len(group) > _UNFOLDED_MAX else [[alert] for alert in group]
    lines = []
    for first, *others in shown:
        text = alert_text(first).removesuffix(".")
        if others:
            text += f"; {len(others)} more like this in `esnode cluster alerts`"
        places = range_list(map(alert_place, (first, *others)))
        lines.append(f"{first['severity']}: {places}: {text}. {first['next_step'] or ''}".rstrip())
    if len(lines) > _ALERTS_MAX:
        lines[_ALERTS_MAX:] = [f"{len(lines) - _ALERTS_MAX} more; see `esnode cluster alerts`."]
    return lines


def _explain_node(
    ctx: click.Context, endpoint: AgentEndpoint, namesakes: Sequence[MemberStatus]
) -> list[str]:
    """Return what `esnode power explain` says, or the state of a node that cannot be asked.

    `namesakes` are all nodes with one name; a reimaged machine has several.
    """
    name = namesakes[0]["name"]
    if not any(node["state"] in RESPONDING_STATES for node in namesakes):
        return [f"The state of {name} is {namesakes[0]['state']}; see `esnode nodes {name}`."]
    try:
        _, sentences = explanation(ctx, endpoint, name)
        return sentences
    except PowerCommandError as error:  # the node is under no budget
        return [f"{error}."]


def advice_for_node(endpoint: AgentEndpoint, name: str) -> str:
    """Return `budget_advice` for a node by name; empty if its power cannot be read."""
    cluster = _read_cluster(endpoint, name)
    nodes = cluster["nodes"] if cluster else ()
    live = (node for node in nodes if node["name"] == name and node["state"] in RESPONDING_STATES)
    node = next(live, None)
    return "" if node is None else _advice(endpoint, node, with_holders=True)


def _kinds(node: MemberStatus) -> set[str]:
    return {condition["kind"] for condition in node.get("conditions") or ()}


def _advice(endpoint: AgentEndpoint, node: MemberStatus, *, with_holders: bool) -> str:
    """Say how a capped node could get more power; empty if its power cannot be read.

    `with_holders` also says where the budget's watts are now.
    """
    try:
        power = fetch(endpoint, NODE_POWER, node_id=None if node["is_asked"] else node["id"])
    except AgentRefused, AgentUnreachable:
        return ""
    holders = watt_holders(power) if with_holders else ""
    return f"{holders} {budget_advice(power, _ways_out(endpoint, power))}".strip()


def _ways_out(endpoint: AgentEndpoint, power: NodePowerStatus) -> list[str]:
    """Say what a strict budget costs, if such a budget holds the node back."""
    from esnode.sdk.forecast.predictions import present_strict_advice

    domain = binding_domain(power)
    if domain is not None and is_circuit_domain(domain["currency"]):
        # A phase or bank takes its peak from its rack.
        racks = (entry for entry in power["currencies"] if is_rack_domain(entry["currency"]))
        domain = next(racks, None)
    if domain is None or domain.get("peak_watts") or domain.get("limit"):
        return []
    try:
        return present_strict_advice(endpoint, domain)
    except AgentRefused, AgentUnreachable:
        return []


def _read_cluster(endpoint: AgentEndpoint, name: str) -> ClusterStatus | None:
    try:
        return fetch(endpoint, CLUSTER_STATUS, query=problems_query(name))
    except AgentRefused, AgentUnreachable:  # the node is in no cluster
        return None
