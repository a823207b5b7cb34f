"""Predicts the effect of a budget that nodes only observe, with the model of `power capacity`."""

from collections.abc import Callable, Container, Iterable, Mapping
from typing import Any, cast

from cluster.base.ids import NodeId
from cluster.rack.domain_ids import domain_argument
from cluster.rack.ledger.layout import Layout
from cluster.rack.units import WATTS_MAX
from esnode.accounting.report import RackPrediction
from esnode.client import AgentEndpoint, AgentRefused, AgentUnreachable
from esnode.inputs.errors import shortened_list
from esnode.power.admin.inventory import InventoryNode, read_machines
from esnode.power.capacity._outlook import Outlook, lifted
from esnode.power.capacity.model import Prediction, _work_watts
from esnode.power.capacity.rack import node_slots, predict_rack, predict_rack_caps, thinned
from esnode.power.report.shadow import OBSERVING_FLAG
from esnode.runtime.times import optional_utc_text
from esnode.sdk._capacity import layout_of, part_of_domains, read_domain
from esnode.sdk._demand import NodeReading, read_demand

WORK_SECONDS_MIN = 20
"""A shorter record may hold only the ramp at a job's start, which no budget slows."""


def predict_observed_racks(
    endpoint: AgentEndpoint,
    socket: AgentEndpoint | None,
    cluster: Mapping[str, Any],
    period_ms: tuple[int, int],
    on_note: Callable[[str], None] = lambda line: None,
    on_progress: Callable[[str], None] = lambda line: None,
) -> list[RackPrediction]:
    """Predict each rack that has a budget and a node in shadow mode."""
    predictions = []
    for rack in sorted({one["rack"] for one in cluster["nodes"] if OBSERVING_FLAG in one["flags"]}):
        on_progress(f"predicting rack {rack}")
        try:
            domain, _ = read_domain(endpoint, rack, is_own=rack == cluster["asked"]["rack"])
        except (AgentRefused, AgentUnreachable) as error:
            on_note(f"the budget of rack {rack} cannot be read: {error}")
            continue
        if domain:
            domain["budget_watts"], domain["peak_watts"], note = part_of_domains(
                rack, domain["budget_watts"], domain.get("peak_watts"), layout_of(domain), cluster
            )
            if note:
                on_note(note)
            if names := [one["node"] for one in domain["slots"] if one["state"] == "enforcing"]:
                on_note(
                    f"only part of rack {rack} enforces ({shortened_list(names)}); the prediction "
                    "is for when every node does"
                )
            machines = read_machines(cluster)
            predictions.append(predict_period(endpoint, socket, machines, domain, period_ms))
    return predictions


def predict_present(
    endpoint: AgentEndpoint,
    socket: AgentEndpoint | None,
    cluster: Mapping[str, Any],
    domain: dict[str, Any],
) -> None:
    """Add the caps and the slowdown of the present load to an entry of the power status."""
    layout = layout_of(domain)
    readings = read_demand(endpoint, socket, _members(layout, read_machines(cluster)))
    demands = {node_id: one.demand for node_id, one in readings.items() if one.demand}
    budget_watts, peak_watts = domain["budget_watts"], domain.get("peak_watts")
    if limit := domain.get("limit"):
        budget_watts, peak_watts = min(budget_watts, limit["watts"]), None
    caps = predict_rack_caps(layout, budget_watts, demands, peak_watts)
    for slot in domain["slots"]:
        slot["predicted_cap_watts"] = caps.get(slot["slot"])
    domain["prediction"] = {
        **_effect(layout, budget_watts, peak_watts, readings),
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
    times = [at / 1000 for one in recorded.values() for at in one.period_ms or ()]
    budget_watts, peak_watts = domain["budget_watts"], domain.get("peak_watts")
    effect = _effect(layout, budget_watts, peak_watts, recorded)
    is_known = any(_work_seconds(one) >= WORK_SECONDS_MIN for one in recorded.values())
    prediction = {
        "rack": domain_argument(domain["currency"]),
        "budget_watts": budget_watts,
        "peak_watts": peak_watts,
        "recorded_since": optional_utc_text(min(times, default=None)),
        "recorded_until": optional_utc_text(max(times, default=None)),
        **(effect if is_known else dict.fromkeys(effect)),
        "assumed_nodes": _assumed_nodes(domain, layout, recorded),
        "estimated_nodes": [one.name for one in recorded.values() if one.capped_ratio],
    }
    return cast("RackPrediction", prediction)


def _work_seconds(reading: NodeReading) -> float:
    """Return the time from a node's first recorded work to its last."""
    first_ms, last_ms = reading.period_ms or (0, 0)
    times = [
        min(max(at, first_ms), last_ms)
        for gpu in (reading.demand.gpus if reading.demand else ())
        for at, step in zip(reading.instants_ms, gpu.steps, strict=False)
        if _work_watts(gpu, step)
    ]
    return (max(times) - min(times)) / 1000 if times else 0.0


def _assumed_nodes(domain: Mapping[str, Any], layout: Layout, read: Container[object]) -> list[str]:
    names = {slot["slot"]: slot["node"] or slot["slot"] for slot in domain["slots"]}
    return [names[slot.name] for slot in node_slots(layout) if slot.node_id not in read]


def _members(layout: Layout, machines: Iterable[InventoryNode]) -> list[InventoryNode]:
    node_ids = {slot.node_id for slot in node_slots(layout)}
    return [node for node in machines if node.node_id in node_ids]


def _effect(
    layout: Layout,
    budget_watts: int,
    peak_watts: int | None,
    readings: Mapping[NodeId, NodeReading],
) -> dict[str, Any]:
    """Return the slowdowns and the gain over static caps, which are None without work."""
    demands = thinned({key: one.demand for key, one in readings.items() if one.demand})
    ours = predict_rack(layout, budget_watts, demands, 0, peak_watts)
    static = predict_rack(layout, budget_watts, demands, is_static=True)
    gained = tuned = limits = None
    if ours.speed_ratio is not None and static.speed_ratio:
        gained = round(ours.speed_ratio / static.speed_ratio - 1, 4)
        outlook = Outlook(layout, budget_watts, budget_watts, demands)
        tuned = _slowdown(outlook.predict("tuned_static", 0))
    if names := [one.name for one in readings.values() if one.limited]:
        nodes = thinned({key: readings[key].limited or one for key, one in demands.items()})
        kept, raised = (
            _slowdown(predict_rack(layout, budget_watts, one, 0, peak_watts))
            for one in (nodes, lifted(nodes))
        )
        if kept is not None:
            limits = {"nodes": names, "kept_slowdown_ratio": kept, "lifted_slowdown_ratio": raised}
            limits["present_slowdown_ratio"] = _slowdown(
                predict_rack(layout, WATTS_MAX, nodes, is_static=True)
            )
    return {
        "slowdown_ratio": _slowdown(ours),
        "static_slowdown_ratio": _slowdown(static),
        "tuned_static_slowdown_ratio": tuned,
        "gained_ratio": gained,
        "site_limits": limits,
    }


def _slowdown(prediction: Prediction) -> float | None:
    return (
        None if prediction.speed_ratio is None else round(max(0.0, 1 - prediction.speed_ratio), 4)
    )
