"""Rack power metrics, computed at scrape time.

A sample is a tuple of label values and a number. The first label is usually the *domain*: the rack,
row or feed that has the budget. The figures come from the same document as `esnode power status`,
and docs/metrics.md describes each of them.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Literal

from cluster.power.domain_ids import domain_argument
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.units import PowerDomainId
from esnode.model.documents.limits import LimitDocument
from esnode.model.documents.power import DomainStatus
from esnode.power.node.controller import PowerController
from esnode.power.node.view import power_status_of
from esnode.power.report.domain.unused_watts import stranded_watts
from esnode.power.report.guarantee import Guarantee
from esnode.power.report.observed import is_only_observed
from esnode.power.report.status import PowerStatus
from esnode.power.report.status_rack import describe_domain
from esnode.telemetry.metrics.model import RackPowerStats, Sample

GRADES = ("A", "B", "C")
"""A is enforced and metered, B is enforced with assumptions, and C is not enforced."""


def count_power(
    controller: PowerController, work_seconds: tuple[tuple[str, float], ...] = ()
) -> RackPowerStats | None:
    """Return node and rack power metrics, or None if there is no budget."""
    if not controller.deps.rack_state.domain_configs and controller.governor is None:
        return None
    status = power_status_of(controller)
    view = status.view
    actuator = None if view is None else view.actuator
    domains = {
        domain_id: describe_domain(status, domain_id) for domain_id in sorted(status.domain_configs)
    }
    limits_in_force = {
        name: limit for name, domain in domains.items() if (limit := domain.get("limit"))
    }
    next_limits = {name: due for name, domain in domains.items() if (due := _next_limit(domain))}
    governor = controller.governor
    binding_domain = governor and governor.power.binding_domain(controller.deps.clock())
    shadow = status.shadow_rack()
    effects = shadow.effects() if shadow else {}
    ledgers = () if view is None else view.ledgers

    # A labelled metric is a tuple of (label values, value) pairs. None means unknown.
    return RackPowerStats(
        work_seconds=work_seconds,
        shadows=tuple(((name,), is_only_observed(domain)) for name, domain in domains.items()),
        predicted_cap_watts=_predicted_cap_watts(status, domains),
        predicted_slowdowns=tuple(
            ((name,), effect.slowdown_ratio) for name, effect in effects.items()
        ),
        predicted_gains=tuple(((name,), effect.gain_ratio) for name, effect in effects.items()),
        predicted_gains_over_fixed=tuple(
            ((name,), effect.gain_over_fixed_ratio) for name, effect in effects.items()
        ),
        state=status.state,
        cap_wanted_watts=None if actuator is None else status.cap_watts(actuator.wanted_watts),
        cap_watts=None if actuator is None else status.cap_watts(actuator.in_force_watts),
        bound_watts=None if actuator is None else status.cap_watts(actuator.bound_watts),
        floor_watts=status.floor_watts,
        demand_watts=None if view is None else status.cap_watts(view.demand.demand_watts),
        shares_watts=tuple(
            ((ledger.domain_id,), status.share_cap_watts(ledger)) for ledger in ledgers
        ),
        is_gate_open=status.is_gate_open,
        is_refusing=None if actuator is None else actuator.is_refusing,
        throttle_watts=None if view is None else view.throttle_watts,
        has_disk_error=status.has_disk_error,
        counts=tuple(sorted(status.counts.items())),
        budgets_watts=_per_domain(status, lambda config: config.budget_watts),
        peaks_watts=_per_domain(status, lambda config: config.peak_watts),
        limits_watts=tuple(((name,), limit["watts"]) for name, limit in limits_in_force.items()),
        limits_met=tuple(((name,), limit["is_met"]) for name, limit in limits_in_force.items()),
        next_limits_watts=tuple(
            ((name,), limit["rack_watts"][domain_argument(name)])
            for name, limit in next_limits.items()
        ),
        next_limits_start=tuple(
            ((name,), limit["start_unix_seconds"]) for name, limit in next_limits.items()
        ),
        guarantees=tuple(
            ((name, guarantee.value), guarantee == domain["guarantee"])
            for name, domain in domains.items()
            for guarantee in Guarantee
        ),
        serving_reserve_watts=_serving_reserve_watts(status),
        allowance_watts=None if view is None else view.allowance_watts,
        floors_watts=_per_domain(
            status, lambda config: sum(slot.floor_watts for slot in config.slots)
        ),
        grades=tuple(
            ((domain_id, letter), letter == domain["grade"])
            for domain_id, domain in domains.items()
            for letter in GRADES
        ),
        stranded_watts=_per_domain(status, lambda config: stranded_watts(status, config)),
        epochs=tuple(
            ((ledger.domain_id,), ledger.epoch.number)
            for ledger in ledgers
            if ledger.epoch is not None
        ),
        slots=_slot_counts(domains),
        unmet_conditions=tuple(
            dict.fromkeys(
                ((name, condition["kind"], condition["severity"]), 1)
                for name, domain in domains.items()
                for condition in domain.get("unmet_conditions", ())
            )
        ),
        currents_amperes=_currents(domains, "amperes"),
        continuous_ratings_amperes=_currents(domains, "continuous_amperes"),
        ratings_amperes=_currents(domains, "rating_amperes"),
        caps_watts=_totals(domains, "caps_watts"),
        draws_watts=_totals(domains, "draw_watts"),
        total_draws_watts=_draws(domains, "watts"),
        complete_draws=_draws(domains, "is_complete"),
        headrooms_watts=_draws(domains, "headroom_watts"),
        bindings=tuple(((name,), domain["is_binding"]) for name, domain in domains.items()),
        cap_domains=tuple(((name,), name == binding_domain) for name in domains if binding_domain),
    )


def _predicted_cap_watts(
    status: PowerStatus, domains: Mapping[PowerDomainId, DomainStatus]
) -> int | None:
    """Return the cap that shadow mode predicts for this node's slot."""
    own_id = status.node_id and status.node_id.hex()
    for domain in domains.values():
        for slot in domain["slots"]:
            if slot["node_id"] == own_id and (watts := slot.get("predicted_cap_watts")):
                return watts
    return None


def _serving_reserve_watts(status: PowerStatus) -> int | None:
    """Return the part of the serving reserves that the limits grant; None without devices."""
    if not status.devices:
        return None
    return sum(
        min(device.reserve.watts, device.limit_watts or device.reserve.watts)
        for device in status.devices
        if device.reserve
    )


def _next_limit(domain: DomainStatus) -> LimitDocument | None:
    limits = domain.get("limits", ())
    coming = (limit for limit in limits if limit["state"] in ("scheduled", "ramping-down"))
    return min(coming, key=lambda limit: limit["start_unix_seconds"], default=None)


def _per_domain(
    status: PowerStatus, read: Callable[[DomainConfig], int | None]
) -> tuple[Sample, ...]:
    return tuple(
        ((domain_id,), read(config)) for domain_id, config in sorted(status.domain_configs.items())
    )


def _totals(
    domains: Mapping[PowerDomainId, DomainStatus], key: Literal["caps_watts", "draw_watts"]
) -> tuple[Sample, ...]:
    return tuple(
        ((domain_id,), watts)
        for domain_id, domain in domains.items()
        if (watts := domain[key]) is not None
    )


def _draws(
    domains: Mapping[PowerDomainId, DomainStatus],
    key: Literal["watts", "is_complete", "headroom_watts"],
) -> tuple[Sample, ...]:
    return tuple(((name,), domain["total_draw"][key]) for name, domain in domains.items())


def _currents(
    domains: Mapping[PowerDomainId, DomainStatus],
    key: Literal["amperes", "continuous_amperes", "rating_amperes"],
) -> tuple[Sample, ...]:
    return tuple(
        ((domain_id, meter["meter"], circuit["circuit"]), circuit[key])
        for domain_id, domain in domains.items()
        for meter in domain.get("currents", ())
        for circuit in meter["circuits"]
    )


def _slot_counts(domains: Mapping[PowerDomainId, DomainStatus]) -> tuple[Sample, ...]:
    samples: list[Sample] = []
    for domain_id, domain in domains.items():
        counts = Counter(
            "observing" if slot.get("is_observing") else slot["state"] for slot in domain["slots"]
        )
        samples += [((domain_id, state), count) for state, count in sorted(counts.items())]
    return tuple(samples)
