"""Rack power metrics, computed at scrape time."""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Literal

from cluster.rack.domain_ids import domain_argument
from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.units import PowerDomainId
from esnode.metrics.model import RackPowerStats, Sample
from esnode.power.controller import PowerController
from esnode.power.report._observed import is_only_observed
from esnode.power.report.guarantee import Guarantee
from esnode.power.report.status import PowerStatus
from esnode.power.report.status_rack import describe_domain, grade, stranded_watts
from esnode.power.view import power_status_of
from esnode.readings.schemas.limits import LimitDocument
from esnode.readings.schemas.power import DomainStatus

GRADES = ("A", "B", "C")


def count_power(
    powering: PowerController, work_seconds: tuple[tuple[str, float], ...] = ()
) -> RackPowerStats | None:
    """Return node and rack power metrics, or None if there is no budget."""
    controller = powering
    if not controller.deps.rack_state.domain_configs and controller.governor is None:
        return None
    status = power_status_of(controller)
    view = status.view
    actuator = None if view is None else view.actuator
    domains = {
        domain_id: describe_domain(status, domain_id) for domain_id in sorted(status.charters)
    }
    limits = {name: limit for name, domain in domains.items() if (limit := domain.get("limit"))}
    coming = {name: due for name, domain in domains.items() if (due := _next_limit(domain))}
    governor = controller.governor
    lowest = governor and governor.power.binding_domain(controller.deps.clock())
    shadow = status.shadow_rack()
    effects = shadow.effects() if shadow else {}
    own_id = status.node_id and status.node_id.hex()
    own = (slot for one in domains.values() for slot in one["slots"] if slot["node_id"] == own_id)
    return RackPowerStats(
        work_seconds=work_seconds,
        shadows=tuple(((name,), is_only_observed(one)) for name, one in domains.items()),
        predicted_cap_watts=next(filter(None, (s.get("predicted_cap_watts") for s in own)), None),
        predicted_slowdowns=tuple(((name,), one[0]) for name, one in effects.items()),
        predicted_gains=tuple(((name,), one[1]) for name, one in effects.items()),
        state=status.state,
        cap_wanted_watts=None if actuator is None else status.cap_watts(actuator.wanted_watts),
        cap_watts=None if actuator is None else status.cap_watts(actuator.in_force_watts),
        bound_watts=None if actuator is None else status.cap_watts(actuator.bound_watts),
        floor_watts=status.floor_watts,
        demand_watts=None if view is None else status.cap_watts(view.wants.demand_watts),
        shares_watts=()
        if view is None
        else tuple(
            ((ledger_view.domain_id,), status.cap_watts(ledger_view.own_watts))
            for ledger_view in view.ledgers
        ),
        is_gate_open=status.is_gate_open,
        is_refusing=None if actuator is None else actuator.is_refusing,
        throttle_watts=None if view is None else view.throttle_watts,
        has_disk_trouble=status.has_disk_trouble,
        counts=tuple(sorted(status.counts.items())),
        budgets_watts=_each(status, lambda config: config.budget_watts),
        peaks_watts=_each(status, lambda config: config.peak_watts),
        limits_watts=tuple(((name,), one["watts"]) for name, one in limits.items()),
        limits_met=tuple(((name,), one["is_met"]) for name, one in limits.items()),
        next_limits_watts=tuple(
            ((name,), one["rack_watts"][domain_argument(name)]) for name, one in coming.items()
        ),
        next_limits_start=tuple(
            ((name,), one["start_unix_seconds"]) for name, one in coming.items()
        ),
        guarantees=tuple(
            ((name, guarantee.value), guarantee == domain["guarantee"])
            for name, domain in domains.items()
            for guarantee in Guarantee
        ),
        serving_reserve_watts=sum(
            min(device.reserve.watts, device.limit_watts or device.reserve.watts)
            for device in status.devices
            if device.reserve
        )
        if status.devices
        else None,
        allowance_watts=None if view is None else view.allowance_watts,
        floors_watts=_each(status, lambda config: sum(slot.floor_watts for slot in config.slots)),
        grades=tuple(
            ((domain_id, one), one == grade(status, config).grade)
            for domain_id, config in sorted(status.charters.items())
            for one in GRADES
        ),
        stranded_watts=_each(status, lambda config: stranded_watts(status, config)),
        epochs=tuple(
            ((ledger_view.domain_id,), ledger_view.epoch.number)
            for ledger_view in (() if view is None else view.ledgers)
            if ledger_view.epoch is not None
        ),
        slots=_slots(domains),
        unmet_conditions=tuple(
            dict.fromkeys(
                ((name, condition["kind"], condition["severity"]), 1)
                for name, domain in domains.items()
                for condition in domain.get("unmet_conditions", ())
            )
        ),
        caps_watts=_totals(domains, "caps_watts"),
        draws_watts=_totals(domains, "draw_watts"),
        bindings=tuple(((name,), domain["is_binding"]) for name, domain in domains.items()),
        cap_domains=tuple(((name,), name == lowest) for name in domains if lowest),
    )


def _next_limit(domain: DomainStatus) -> LimitDocument | None:
    limits = domain.get("limits", ())
    coming = (one for one in limits if one["state"] in ("scheduled", "ramping-down"))
    return min(coming, key=lambda one: one["start_unix_seconds"], default=None)


def _each(status: PowerStatus, read: Callable[[DomainConfig], int | None]) -> tuple[Sample, ...]:
    return tuple(
        ((domain_id,), read(config)) for domain_id, config in sorted(status.charters.items())
    )


def _totals(
    domains: Mapping[PowerDomainId, DomainStatus], key: Literal["caps_watts", "draw_watts"]
) -> tuple[Sample, ...]:
    return tuple(
        ((domain_id,), watts)
        for domain_id, domain in domains.items()
        if (watts := domain[key]) is not None
    )


def _slots(domains: Mapping[PowerDomainId, DomainStatus]) -> tuple[Sample, ...]:
    samples: list[Sample] = []
    for domain_id, domain in domains.items():
        counts = Counter(
            "observing" if slot.get("is_observing") else slot["state"] for slot in domain["slots"]
        )
        samples += [((domain_id, state), count) for state, count in sorted(counts.items())]
    return tuple(samples)
