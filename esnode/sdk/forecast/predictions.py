"""Predicts the effect of a budget that nodes only observe, with the model of `power capacity`.

In shadow mode (`power_control = "observe"`) a rack has a budget, but its nodes write no limits.
These functions estimate how much enforcing the budget would slow the rack's work, and how that
compares with the best fixed limits. `esnode report` replays a recorded period, and
`esnode power status` uses the present load.

A rack in a row or on a feed is predicted at its *part* of that domain. Fixed limits cannot follow
the load, so they are predicted at the part that the rack gets when all racks are busy.
"""

from collections.abc import Callable, Container, Iterable, Mapping

from cluster.base.ids import NodeId
from cluster.power.domain_ids import domain_argument
from cluster.power.ledger.layout import Layout
from esnode.base.inputs.errors import shortened_list
from esnode.base.times import optional_utc_text
from esnode.client import AgentEndpoint, AgentRefused, AgentUnreachable
from esnode.client.routes import fetch
from esnode.insights.accounting.report import RackPrediction
from esnode.model.documents.cluster import ClusterStatus
from esnode.model.documents.forecast import BudgetEffect, PredictedDomainStatus, SiteLimitEffect
from esnode.model.documents.power import DomainStatus
from esnode.model.power_states import SlotState
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.power.budgets.inventory import InventoryNode, read_machines
from esnode.power.forecast.domain_part import Setting
from esnode.power.forecast.forecast import Forecast
from esnode.power.forecast.model import Prediction, work_watts
from esnode.power.forecast.rack import node_slots
from esnode.power.report.shadow import OBSERVING_FLAG
from esnode.sdk.forecast.capacity import (
    DomainParts,
    circuits_note,
    layout_of,
    read_domain,
    status_setting,
)
from esnode.sdk.forecast.demand import (
    NodeReading,
    power_documents,
    read_demand,
    read_present_load,
)
from esnode.sdk.forecast.present_work import WORK_SECONDS_MIN
from esnode.sdk.forecast.restrictions import restriction_warnings
from esnode.sdk.forecast.scenario import Scenario
from esnode.sdk.forecast.strict_budget import peak_command, strict_advice

_ADVISED_NODES_MAX = 64


def predict_observed_racks(
    endpoint: AgentEndpoint,
    socket: AgentEndpoint | None,
    period_ms: tuple[int, int],
    on_note: Callable[[str], None] = lambda line: None,
    on_progress: Callable[[str], None] = lambda line: None,
) -> list[RackPrediction]:
    """Predict each rack that has a budget and a node in shadow mode."""
    try:
        cluster = fetch(endpoint, CLUSTER_STATUS)
    except AgentRefused, AgentUnreachable:  # not in a cluster
        return []
    predictions = []
    parts = DomainParts(endpoint, socket, period_ms)
    observing = (node for node in cluster["nodes"] if OBSERVING_FLAG in node["flags"])
    for rack in sorted({node["rack"] for node in observing}):
        on_progress(f"predicting rack {rack}")
        try:
            domain, _ = read_domain(endpoint, rack, is_own=rack == cluster["asked"]["rack"])
        except (AgentRefused, AgentUnreachable) as error:
            on_note(f"the budget of rack {rack} cannot be read: {error}")
            continue
        if domain:
            part, note = parts.of_rack(rack, status_setting(domain), cluster)
            full_load_part, _ = parts.of_rack(rack, status_setting(domain), cluster, is_full=True)
            circuits = circuits_note(rack, cluster.get("domains", ()))
            for line in filter(None, (note, circuits, *parts.take_unread_notes())):
                on_note(line)
            if names := [
                slot["node"] or slot["slot"]
                for slot in domain["slots"]
                if slot["state"] == SlotState.ENFORCING
            ]:
                on_note(
                    f"only part of rack {rack} enforces ({shortened_list(names)}); the prediction "
                    "is for when every node does"
                )
            machines = read_machines(cluster)
            predictions.append(
                predict_period(
                    endpoint,
                    socket,
                    machines,
                    domain,
                    period_ms,
                    part=part,
                    fixed_part=full_load_part,
                )
            )
    return predictions


def predict_present(
    endpoint: AgentEndpoint,
    socket: AgentEndpoint | None,
    cluster: ClusterStatus,
    domain: DomainStatus,
) -> PredictedDomainStatus:
    """Return a copy of a domain's status, with the caps and the slowdown of the present load."""
    layout = layout_of(domain)
    readings = read_present_load(endpoint, socket, _members(layout, read_machines(cluster)))
    setting = status_setting(domain)
    if limit := domain.get("limit"):
        setting = Setting(layout, min(setting.budget_watts, limit["watts"]))
    rack = domain_argument(domain["currency"])
    parts = DomainParts(endpoint, socket)
    part, _ = parts.of_rack(rack, setting, cluster)
    full_load_part, _ = parts.of_rack(rack, setting, cluster, is_full=True)
    expected = Scenario(part, readings, full_load_part, is_thinned=True).expected
    caps = expected.caps()
    effect = describe_effect(expected, readings)
    effect["warnings"] += (f"{note}." for note in parts.take_unread_notes())
    return {
        **domain,
        "slots": [
            {**slot, "predicted_cap_watts": caps.get(slot["slot"])} for slot in domain["slots"]
        ],
        "prediction": {
            **effect,
            "assumed_nodes": _assumed_nodes(domain, layout, expected.demands),
        },
    }


def present_strict_advice(socket: AgentEndpoint, domain: DomainStatus) -> list[str]:
    """Return what a domain's strict budget costs, and its ways out for the present load."""
    setting = status_setting(domain)
    machines = _members(setting.layout, read_machines(fetch(socket, CLUSTER_STATUS)))
    # Each node takes a request, so the first nodes of a large domain stand for the others.
    readings = read_present_load(socket, socket, machines[:_ADVISED_NODES_MAX])
    name = domain_argument(domain["currency"])
    rating_watts = domain.get("rating_watts")
    return strict_advice(
        name,
        setting,
        readings,
        rating_watts=rating_watts,
        peak_step=peak_command(name, setting.budget_watts, has_breaker=bool(rating_watts)),
        is_in_force=True,
    )


def predict_period(
    endpoint: AgentEndpoint,
    socket: AgentEndpoint | None,
    machines: Iterable[InventoryNode],
    domain: DomainStatus,
    period_ms: tuple[int, int],
    static_watts: int | None = None,
    *,
    part: Setting | None = None,
    fixed_part: Setting | None = None,
) -> RackPrediction:
    """Replay a rack's recorded demand. A node without a record counts as an average node.

    In a row, `part` is what the other racks leave, and `fixed_part` what they leave when busy.
    `static_watts` gives only the budget of the latter.
    """
    setting = part or status_setting(domain)
    layout = setting.layout
    if static_watts and not fixed_part:
        fixed_part = Setting(layout, static_watts)
    readings = read_demand(endpoint, socket, _members(layout, machines), period_ms)
    recorded = {node_id: reading for node_id, reading in readings.items() if reading.period_ms}
    times = [time_ms / 1000 for reading in recorded.values() for time_ms in reading.period_ms or ()]
    is_known = any(_work_seconds(reading) >= WORK_SECONDS_MIN for reading in recorded.values())
    scenario = Scenario(setting, recorded if is_known else {}, fixed_part, is_thinned=True)
    return {
        "rack": domain_argument(domain["currency"]),
        "budget_watts": setting.budget_watts,
        "peak_watts": setting.peak_watts,
        "recorded_since": optional_utc_text(min(times, default=None)),
        "recorded_until": optional_utc_text(max(times, default=None)),
        **describe_effect(scenario.expected, recorded),
        "assumed_nodes": _assumed_nodes(domain, layout, recorded),
        "estimated_nodes": [reading.name for reading in recorded.values() if reading.capped_ratio],
    }


def _work_seconds(reading: NodeReading) -> float:
    """Return the time from a node's first recorded work to its last."""
    first_ms, last_ms = reading.period_ms or (0, 0)
    times = [
        min(max(time_ms, first_ms), last_ms)
        for gpu in (reading.demand.gpus if reading.demand else ())
        for time_ms, step in zip(reading.instants_ms, gpu.steps, strict=False)
        if work_watts(gpu, step)
    ]
    return (max(times) - min(times)) / 1000 if times else 0.0


def _assumed_nodes(domain: DomainStatus, layout: Layout, read: Container[object]) -> list[str]:
    names = {slot["slot"]: slot["node"] or slot["slot"] for slot in domain["slots"]}
    return [names[slot.name] for slot in node_slots(layout) if slot.node_id not in read]


def _members(layout: Layout, machines: Iterable[InventoryNode]) -> list[InventoryNode]:
    node_ids = {slot.node_id for slot in node_slots(layout)}
    return [node for node in machines if node.node_id in node_ids]


def describe_effect(expected: Forecast, readings: Mapping[NodeId, NodeReading]) -> BudgetEffect:
    """Return a forecast in the form that `power status` and `report` print."""

    def slowdown(prediction: Prediction) -> float | None:
        return _rounded(expected.slowdown_ratio(prediction))

    def added_slowdown(prediction: Prediction) -> float | None:
        """Return the part of today's speed that is lost."""
        change = _relative_change(prediction, expected.now)
        return None if change is None else max(0.0, -change)

    def gain_points(prediction: Prediction) -> float | None:
        gain = expected.gain(prediction)
        return None if gain is None else round(gain.points, 2)

    site_limits: SiteLimitEffect | None = None
    names = [reading.name for reading in readings.values() if reading.limited]
    if names and expected.planned.speed_ratio is not None:
        site_limits = {
            "nodes": names,
            "kept_slowdown_ratio": slowdown(expected.planned),
            "lifted_slowdown_ratio": slowdown(expected.lifted),
            "present_slowdown_ratio": slowdown(expected.now),
            "lifted_gain_points": gain_points(expected.lifted),
        }
    # The status predicts under a temporary limit, and a report describes the past.
    warnings = restriction_warnings(power_documents(readings).values(), with_limits=False)
    return {
        "slowdown_ratio": added_slowdown(expected.planned),
        "static_slowdown_ratio": added_slowdown(expected.static),
        "tuned_static_slowdown_ratio": added_slowdown(expected.tuned),
        "gained_ratio": _relative_change(expected.planned, expected.static),
        "site_limits": site_limits,
        "total_slowdown_ratio": slowdown(expected.planned),
        "best_fixed_slowdown_ratio": slowdown(expected.best_fixed),
        "gain_points": gain_points(expected.planned),
        "warnings": list(warnings),
    }


def _relative_change(prediction: Prediction, baseline: Prediction) -> float | None:
    """Return the quotient of two speeds minus 1, which the older keys are."""
    if prediction.speed_ratio is None or not baseline.speed_ratio:
        return None
    return _rounded(prediction.speed_ratio / baseline.speed_ratio - 1)


def _rounded(ratio: float | None) -> float | None:
    return None if ratio is None else round(ratio, 4)
