"""Predicts the effect of a budget that nodes only observe, with the model of `power capacity`."""

from collections.abc import Container, Iterable, Mapping
from typing import Any

import click

from cluster.rack.domain_ids import domain_argument
from cluster.rack.ledger.layout import Layout
from esnode.accounting.report import RackPrediction
from esnode.cli.power.demand_reader import read_demand
from esnode.cli.power.rack_reader import layout_of, relay_endpoint
from esnode.client import AgentEndpoint, AgentRefused, request_document
from esnode.power.admin.inventory import InventoryNode, read_machines
from esnode.power.capacity.rack import Demands, node_slots, predict_rack, predict_rack_caps
from esnode.runtime.times import optional_utc_text


def add_predicted_caps(ctx: click.Context, endpoint: AgentEndpoint, domain: dict[str, Any]) -> None:
    """Add the caps and the slowdown of the present load to an entry of the power status."""
    try:
        cluster = request_document(endpoint, "/v1/cluster", schema="esnode.cluster_status/")
    except AgentRefused:
        return
    layout = layout_of(domain)
    readings = read_demand(endpoint, relay_endpoint(ctx), _members(layout, read_machines(cluster)))
    demands = {node_id: one.demand for node_id, one in readings.items() if one.demand}
    budget_watts, peak_watts = domain["budget_watts"], domain.get("peak_watts")
    if limit := domain.get("limit"):
        budget_watts, peak_watts = min(budget_watts, limit["watts"]), None
    caps = predict_rack_caps(layout, budget_watts, demands, peak_watts)
    for slot in domain["slots"]:
        slot["predicted_cap_watts"] = caps.get(slot["slot"])
    slowdown, static, gained = _effect(layout, budget_watts, peak_watts, demands)
    domain["prediction"] = {
        "slowdown_ratio": slowdown,
        "static_slowdown_ratio": static,
        "gained_ratio": gained,
        "assumed_nodes": _assumed_nodes(domain, layout, demands),
    }


def predict_period(
    endpoint: AgentEndpoint,
    socket: AgentEndpoint | None,
    machines: Iterable[InventoryNode],
    domain: Mapping[str, Any],
    period_ms: tuple[int, int],
) -> RackPrediction:
    """Replay a rack's recorded demand. A node without a record counts as an average node."""
    layout = layout_of(domain)
    readings = read_demand(endpoint, socket, _members(layout, machines), period_ms)
    recorded = {node_id: one for node_id, one in readings.items() if one.period_ms}
    demands = {node_id: one.demand for node_id, one in recorded.items() if one.demand}
    times = [at / 1000 for one in recorded.values() for at in one.period_ms or ()]
    budget_watts, peak_watts = domain["budget_watts"], domain.get("peak_watts")
    slowdown, static, gained = _effect(layout, budget_watts, peak_watts, demands)
    return {
        "rack": domain_argument(domain["currency"]),
        "budget_watts": budget_watts,
        "peak_watts": peak_watts,
        "recorded_since": optional_utc_text(min(times, default=None)),
        "recorded_until": optional_utc_text(max(times, default=None)),
        "slowdown_ratio": slowdown,
        "static_slowdown_ratio": static,
        "gained_ratio": gained,
        "assumed_nodes": _assumed_nodes(domain, layout, recorded),
        "estimated_nodes": [one.name for one in recorded.values() if one.capped_ratio],
    }


def _assumed_nodes(domain: Mapping[str, Any], layout: Layout, read: Container[object]) -> list[str]:
    names = {slot["slot"]: slot["node"] or slot["slot"] for slot in domain["slots"]}
    return [names[slot.name] for slot in node_slots(layout) if slot.node_id not in read]


def _members(layout: Layout, machines: Iterable[InventoryNode]) -> list[InventoryNode]:
    node_ids = {slot.node_id for slot in node_slots(layout)}
    return [node for node in machines if node.node_id in node_ids]


def _effect(
    layout: Layout, budget_watts: int, peak_watts: int | None, demands: Demands
) -> tuple[float | None, float | None, float | None]:
    """Return the slowdown, that of static caps, and the gain over those; None without work."""
    speed = predict_rack(layout, budget_watts, demands, 0, peak_watts).speed_ratio
    static = predict_rack(layout, budget_watts, demands, is_static=True).speed_ratio
    if speed is None or static is None:
        return None, None, None
    gained = round(speed / static - 1, 4) if static else None
    return round(1 - speed, 4), round(1 - static, 4), gained
