"""Rack power metrics, computed at scrape time."""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Literal

from cluster.rack.ledger.domain_config import DomainConfig
from cluster.rack.units import PowerDomainId
from esnode.metrics.model import RackPowerStats, Sample
from esnode.power.controller import PowerController
from esnode.power.guarantee import Guarantee
from esnode.power.status import PowerStatus
from esnode.power.status_rack import describe_domain, grade, stranded_watts
from esnode.power.view import power_status_of
from esnode.readings.schemas.power import DomainStatus

GRADES = ("A", "B", "C")


def count_power(powering: PowerController) -> RackPowerStats | None:
    """Return node and rack power metrics, or None if there is no budget."""
    if not powering.means.heard.charters and powering.governed is None:
        return None
    known = power_status_of(powering)
    view = known.view
    actuator = None if view is None else view.actuator
    domains = {currency: describe_domain(known, currency) for currency in sorted(known.charters)}
    return RackPowerStats(
        state=known.state,
        cap_wanted_watts=None if actuator is None else known.cap_watts(actuator.wanted_watts),
        cap_watts=None if actuator is None else known.cap_watts(actuator.in_force_watts),
        bound_watts=None if actuator is None else known.cap_watts(actuator.bound_watts),
        floor_watts=known.floor_watts,
        demand_watts=None if view is None else known.cap_watts(view.wants.demand_watts),
        shares_watts=()
        if view is None
        else tuple(((one.currency,), known.cap_watts(one.own_watts)) for one in view.ledgers),
        is_gate_open=known.is_gate_open,
        is_refusing=None if actuator is None else actuator.is_refusing,
        throttle_watts=None if view is None else view.throttle_watts,
        has_disk_trouble=known.has_disk_trouble,
        counts=tuple(sorted(known.counts.items())),
        budgets_watts=_each(known, lambda charter: charter.budget_watts),
        peaks_watts=_each(known, lambda config: config.peak_watts),
        guarantees=tuple(
            ((name, one.value), one == domain["guarantee"])
            for name, domain in domains.items()
            for one in Guarantee
        ),
        allowance_watts=None if view is None else view.allowance_watts,
        floors_watts=_each(known, lambda charter: sum(one.floor_watts for one in charter.slots)),
        grades=tuple(
            ((currency, one), one == grade(known, charter).grade)
            for currency, charter in sorted(known.charters.items())
            for one in GRADES
        ),
        stranded_watts=_each(known, lambda charter: stranded_watts(known, charter)),
        epochs=tuple(
            ((one.currency,), one.epoch.number)
            for one in (() if view is None else view.ledgers)
            if one.epoch is not None
        ),
        slots=_slots(domains),
        caps_watts=_totals(domains, "caps_watts"),
        draws_watts=_totals(domains, "draw_watts"),
    )


def _each(known: PowerStatus, read: Callable[[DomainConfig], int | None]) -> tuple[Sample, ...]:
    return tuple(
        ((currency,), read(charter)) for currency, charter in sorted(known.charters.items())
    )


def _totals(
    domains: Mapping[PowerDomainId, DomainStatus], key: Literal["caps_watts", "draw_watts"]
) -> tuple[Sample, ...]:
    return tuple(
        ((currency,), watts)
        for currency, domain in domains.items()
        if (watts := domain[key]) is not None
    )


def _slots(domains: Mapping[PowerDomainId, DomainStatus]) -> tuple[Sample, ...]:
    samples: list[Sample] = []
    for currency, domain in domains.items():
        counts = Counter(slot["state"] for slot in domain["slots"])
        samples += [((currency, state), count) for state, count in sorted(counts.items())]
    return tuple(samples)
