"""Rack power metrics; absent without a budget. Watts are whole-node input power.

A `_family` call in the table takes label names, then one row per metric: (name without ``esnode_``,
Prometheus type, HELP text, reader). A *reader* takes the `MetricsView` of one scrape and yields
(label values, value) pairs. None produces no series.

The HELP texts define the power terms.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from esnode.model.power_states import NodePowerState
from esnode.telemetry.metrics.model import (
    Labels,
    MetricsView,
    RackPowerStats,
    Sample,
    Value,
    families,
)

_BASIC = frozenset({"power_cap_watts", "rack_power_budget_watts"})


def _one(get: Callable[[RackPowerStats], Value]) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read one unlabelled series from the power statistics."""

    def read(view: MetricsView) -> Iterator[Sample]:
        if view.rack_power is not None:
            yield (), get(view.rack_power)

    return read


def _each(
    expand: Callable[[RackPowerStats], Iterable[tuple[Labels, Value]]],
) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read the series that `expand` extracts from the power statistics."""

    def read(view: MetricsView) -> Iterator[Sample]:
        if view.rack_power is not None:
            yield from expand(view.rack_power)

    return read


def _states(stats: RackPowerStats) -> Iterator[tuple[Labels, Value]]:
    for state in NodePowerState:
        yield (state,), state == stats.state


_family = partial(families, "rack_power", basic=_BASIC)

RACK_POWER = (
    *_family(("state",), ("power_control_state", "gauge", "1 for this node's current power control state.", _each(_states))),
    *_family(
        (),
        ("power_cap_watts", "gauge", "Enforced node power cap, based on limits read back from the devices.", _one(lambda p: p.cap_watts)),
        ("power_cap_wanted_watts", "gauge", "Target node power cap.", _one(lambda p: p.cap_wanted_watts)),
        ("power_cap_bound_watts", "gauge", "Highest node power cap that may still be in effect while limits settle.", _one(lambda p: p.bound_watts)),
        ("power_predicted_cap_watts", "gauge", "The cap that this node would have; only in shadow mode.", _one(lambda p: p.predicted_cap_watts)),
        ("work_uncapped_seconds_total", "counter", "Busy GPU-seconds: the work that would have been done without power limits.", _one(lambda p: dict(p.work_seconds).get("uncapped"))),
        ("work_done_seconds_total", "counter", "Estimated work done, in GPU-seconds at full speed.", _one(lambda p: dict(p.work_seconds).get("done"))),
        ("work_budgeted_seconds_total", "counter", "Busy GPU-seconds under an enforced cap.", _one(lambda p: dict(p.work_seconds).get("budgeted"))),
        ("work_budgeted_done_seconds_total", "counter", "Estimated work done under an enforced cap, in GPU-seconds at full speed.", _one(lambda p: dict(p.work_seconds).get("budgeted_done"))),
        ("work_static_seconds_total", "counter", "Estimated work that static equal caps would have allowed in that time.", _one(lambda p: dict(p.work_seconds).get("static"))),
        ("power_floor_watts", "gauge", "Minimum power always reserved for this node's slot.", _one(lambda p: p.floor_watts)),
        ("power_demand_watts", "gauge", "Estimated lowest cap without throttling.", _one(lambda p: p.demand_watts)),
        ("power_allowance_watts", "gauge", "Mean draw allowed to this node under a continuous budget; absent without a peak.", _one(lambda p: p.allowance_watts)),
        ("power_serving_reserve_watts", "gauge", "Sum of the GPU limits that this node's model servers keep ready for bursts.", _one(lambda p: p.serving_reserve_watts)),
        ("power_throttle_watts", "gauge", "Emergency cap reduction applied because the rack's measured draw was too high.", _one(lambda p: p.throttle_watts)),
        ("power_gate_open", "gauge", "1 while power control allows jobs to start on this node.", _one(lambda p: p.is_gate_open)),
        ("power_refusing", "gauge", "1 while the node fails to lower its cap, because the hardware refuses or the floor is too low.", _one(lambda p: p.is_refusing)),
        ("power_disk_trouble", "gauge", "1 while power ledger entries cannot be persisted.", _one(lambda p: p.has_disk_error)),
        ("power_transfers_given_total", "counter", "Power share transfers to other nodes since the agent started.", _one(lambda p: p.count("Debited"))),
        ("power_transfers_taken_total", "counter", "Power share transfers from other nodes since the agent started.", _one(lambda p: p.count("Credited"))),
        ("power_cap_writes_total", "counter", "Caps written to the hardware since the agent started.", _one(lambda p: p.count("cap_writes"))),
        ("power_refusals_total", "counter", "Times the node failed to lower its cap.", _one(lambda p: p.count("refusals"))),
        ("power_alarms_total", "counter", "Rack power alarms since the agent started.", _one(lambda p: p.count("alarms"))),
        ("power_messages_total", "counter", "Power protocol messages sent.", _one(lambda p: p.count("sent"))),
        ("power_malformed_total", "counter", "Malformed power protocol messages received.", _one(lambda p: p.count("malformed"))),
    ),
    *_family(
        ("currency",),
        ("power_share_watts", "gauge", "Power allocated to this node, including its floor.", _each(lambda p: p.shares_watts)),
        ("rack_power_budget_watts", "gauge", "Current operator-signed power budget.", _each(lambda p: p.budgets_watts)),
        ("rack_power_peak_watts", "gauge", "Bound on the rack's caps above a continuous budget; absent without a peak.", _each(lambda p: p.peaks_watts)),
        ("rack_power_limit_watts", "gauge", "Lowest temporary limit or fallback in force, following its ramp; absent without one.", _each(lambda p: p.limits_watts)),
        ("rack_power_limit_met", "gauge", "1 if the rack's caps are within the temporary limit or fallback; absent without one, or if unknown.", _each(lambda p: p.limits_met)),
        ("rack_power_next_limit_watts", "gauge", "The next temporary limit to start; absent if none is scheduled.", _each(lambda p: p.next_limits_watts)),
        ("rack_power_next_limit_start_timestamp_seconds", "gauge", "Unix time at which the next temporary limit starts.", _each(lambda p: p.next_limits_start)),
        ("rack_power_floors_watts", "gauge", "Minimum power always reserved for all slots combined.", _each(lambda p: p.floors_watts)),
        ("rack_power_caps_watts", "gauge", "Sum of the rack's node caps and static loads; absent if a cap is unknown.", _each(lambda p: p.caps_watts)),
        ("rack_power_total_draw_watts", "gauge", "The draw that every view shows: the meter, or else the reporting nodes and the static loads.", _each(lambda p: p.total_draws_watts)),
        ("rack_power_draw_complete", "gauge", "1 if the total draw covers every load; 0 if it lacks a node, and is a lower bound.", _each(lambda p: p.complete_draws)),
        ("rack_power_headroom_watts", "gauge", "The budget, or a lower temporary limit or fallback, minus the total draw. Only an upper bound while that draw is incomplete.", _each(lambda p: p.headrooms_watts)),
        ("rack_power_draw_watts", "gauge", "Sum of the power draw of the rack's reporting nodes, without static loads.", _each(lambda p: p.draws_watts)),
        ("rack_power_binding", "gauge", "1 if this budget holds nodes back: they ask for more than it has, and their other budgets would allow more.", _each(lambda p: p.bindings)),
        ("power_cap_domain", "gauge", "One series for the node's rack and each domain above it; 1 for the one that allows the node the lowest cap.", _each(lambda p: p.cap_domains)),
        ("rack_power_stranded_watts", "gauge", "Power allocated to unreachable nodes.", _each(lambda p: p.stranded_watts)),
        ("rack_power_shadow", "gauge", "1 if every node is in shadow mode, so that nothing is enforced.", _each(lambda p: p.shadows)),
        ("rack_power_epoch", "gauge", "Epoch of the power ledger on this node.", _each(lambda p: p.epochs)),
    ),
    *_family(
        ("site_limits",),
        ("rack_power_predicted_slowdown_ratio", "gauge", "In shadow mode, the present load's slowdown under the rack's budget, with the site's GPU limits kept or lifted.", _each(lambda p: p.predicted_slowdowns)),
        ("rack_power_predicted_gain_ratio", "gauge", "In shadow mode, the part of the uncapped speed gained over the site's GPU limits, or else over static equal caps.", _each(lambda p: p.predicted_gains)),
        ("rack_power_predicted_gain_over_fixed_ratio", "gauge", "In shadow mode, the part of the uncapped speed gained over the best fixed limits for the present load; negative if those are faster.", _each(lambda p: p.predicted_gains_over_fixed)),
    ),
    *_family(("currency", "grade"), ("rack_power_grade", "gauge", "1 for the rack's enforcement grade: A enforced and metered, B enforced, C not enforced.", _each(lambda p: p.grades))),
    *_family(("currency", "guarantee"), ("rack_power_guarantee", "gauge", "1 for the bound that holds now: budget (on caps), minute (mean draw within the budget), peak (only), or none.", _each(lambda p: p.guarantees))),
    *_family(("currency", "kind", "severity"), ("rack_power_unmet_condition", "gauge", "1 for each condition of the power guarantee that the rack does not meet. Severity info is a risk; warning means that the budget is not enforced, or does not protect a breaker.", _each(lambda p: p.unmet_conditions))),
    *_family(
        ("currency", "meter", "circuit"),
        ("rack_current_amperes", "gauge", "Current of a line or bank of one of the rack's PDUs; absent while unknown or stuck. Every node of the rack exports it: aggregate with max.", _each(lambda p: p.currents_amperes)),
        ("rack_current_continuous_amperes", "gauge", "Continuous rating of that line or bank, as the site states it.", _each(lambda p: p.continuous_ratings_amperes)),
        ("rack_current_rating_amperes", "gauge", "Full rating of that line or bank, as the site states it.", _each(lambda p: p.ratings_amperes)),
    ),
    *_family(("currency", "state"), ("rack_power_slots", "gauge", "Node slots in the rack's power budget, by state.", _each(lambda p: p.slots))),
)  # fmt: skip
