"""Measures how well esnode's budgets protect and use the breakers of a generated site or an evenly
wired rack.
"""

from dataclasses import dataclass, replace
from functools import cache
from itertools import product
from math import inf, lcm

import pytest

from esnode.power.budgets.errors import PowerCommandError
from esnode.power.wiring import wanted
from esnode.power.wiring.ledgers import fewest_bounds
from simulations.phasors.catalog import SERVERS
from simulations.phasors.failures import WorstCase
from tests.benchmarks.breakers.caps import Room, best_caps, fair_caps
from tests.benchmarks.breakers.planning import USABLE_RATIO, plan_site
from tests.benchmarks.breakers.site_text import site_text
from tests.benchmarks.breakers.sites import PDU_MODELS, Load, Rack, Site, generate, outlets_in_turn

CONTINUOUS_RATIO = 0.8
ROUNDING_RATIO = 1.001
"""The tolerance for rounding. esnode rounds to whole watts, and these checks allow no margin."""


@dataclass(frozen=True, kw_only=True)
class Result:
    seed: int
    refusal: str = ""
    has_fault: bool = False
    protected: tuple[tuple[float, str], ...] = ()
    """The breakers that esnode claims to protect, each as a pair of a load ratio and a name.

    The ratio is the worst current that the budgets permit, divided by the allowed current.
    """
    exposed: tuple[tuple[float, str], ...] = ()
    """The breakers that esnode reports as unprotected, each as a pair of a load ratio and a name.

    The ratio is the worst current that the budgets permit, divided by the allowed current.
    """
    comparison_count: int = 0
    rises: tuple[str, ...] = ()
    merging_loss_ratio: float | None = None
    """The fraction of the site's capacity that is lost because several circuits share one budget.

    None if every circuit has its own.
    """


def plan_of(site):
    return plan_site(site_text(site), site.racks)


def measure(seed):
    site = generate(seed)
    try:
        plan = plan_of(site)
    except PowerCommandError as error:
        return Result(seed=seed, refusal=str(error))
    currents = list(worst_currents(site, plan))
    comparisons = [list(_rises(before, plan)) for before in _plans_with_fewer_breakers(site)]
    return Result(
        seed=seed,
        has_fault=any(plan.faults.values()),
        protected=tuple((ratio, name) for ratio, name, has_fault in currents if not has_fault),
        exposed=tuple((ratio, name) for ratio, name, has_fault in currents if has_fault),
        comparison_count=len(comparisons),
        rises=tuple(rise for rises in comparisons for rise in rises),
        merging_loss_ratio=_merging_loss_ratio(site, plan),
    )


def _rooms(plan, watts_of):
    domains = plan.domains.values()
    return [Room(domain.portions, watts_of(domain) - domain.floors_watts) for domain in domains]


def _floors(site):
    return {load.name: load.floor_watts for rack in site.racks for load in rack.loads}


def _worst_draws(site, rooms):
    """Return a function that finds the worst case for a breaker.

    The worst case is the draw of each node that loads the breaker most while all budgets are kept.
    """
    floors = _floors(site)
    nodes = {name for room in rooms for name in room.portions}

    @cache
    def draws(gains):
        caps = best_caps(rooms, dict(gains))
        return {name: watts + caps.get(name, 0.0) for name, watts in floors.items()}

    return lambda gains: draws(tuple(item for item in gains.items() if item[0] in nodes))


def worst_currents(site, plan):
    """Yield each breaker's load ratio, its name, and whether esnode reports a wiring fault for it.

    The ratio is the worst current that esnode permits, divided by the allowed current. Budgets are
    checked against the continuous rating, and peaks against the full rating.
    """
    worst_case = site.worst_case()
    sustained = _worst_draws(site, _rooms(plan, lambda domain: domain.budget_watts))
    momentary = _worst_draws(site, _rooms(plan, lambda domain: domain.limit_watts))
    for breaker, rating in worst_case.ratings_amperes.items():
        racks = {name.partition("-")[0] for name in worst_case.loads_on(breaker)}
        if racks and rating < inf:
            amperes = max(
                worst_case.highest_amperes(breaker, sustained) / CONTINUOUS_RATIO,
                worst_case.highest_amperes(breaker, momentary),
            )
            yield amperes / rating, " ".join(breaker), any(plan.faults[rack] for rack in racks)


def _plans_with_fewer_breakers(site):
    """Yield the budgets that esnode derives for this site when the site file omits some breakers.

    One variant omits the busway's breaker, and each of the others omits one rack's PDU banks.
    """
    sites = [replace(site, busway_amperes=inf)] if site.busway_amperes < inf else []
    for rack in site.racks:
        if rack.model.banks and not rack.omitted & {"banks", "cords"}:
            unstated = replace(rack, omitted=rack.omitted | {"banks"})
            racks = tuple(unstated if other is rack else other for other in site.racks)
            sites.append(replace(site, racks=racks))
    for other in sites:
        try:
            yield plan_of(other)
        except PowerCommandError:
            continue  # such a file has no budget to compare


def _rises(before, after):
    for name in before.domains.keys() & after.domains.keys():
        old, new = before.domains[name], after.domains[name]
        if new.budget_watts > old.budget_watts or new.limit_watts > old.limit_watts:
            yield f"{name} from {old.budget_watts} W to {new.budget_watts} W"


def _busy_draws(site, plan):
    """Return the watts that each server or other load draws while the whole site is busy.

    The draws fill each budget up to its safety margin. Peaks are not used.
    """
    caps = fair_caps(_rooms(plan, lambda domain: USABLE_RATIO * domain.budget_watts))
    return {name: watts + caps.get(name, 0.0) for name, watts in _floors(site).items()}


def _merging_loss_ratio(site, plan):
    if not any(domain.is_merged for domain in plan.domains.values()):
        return None
    with pytest.MonkeyPatch.context() as patch:  # as if a node could be in any number of domains
        patch.setattr(wanted, "fewest_bounds", lambda bounds, _: fewest_bounds(bounds, {}))
        unmerged = plan_of(site)
    return 1 - sum(_busy_draws(site, plan).values()) / sum(_busy_draws(site, unmerged).values())


def even_racks():
    """Yield a rack for each combination of a PDU model and a server model whose cords divide evenly
    among the PDUs. The servers take the banks in turn.
    """
    for model, pdus, server in product(PDU_MODELS, ("a", "ab", "abc"), SERVERS.values()):
        each, rest = divmod(server.cord_count, len(pdus))
        if rest:
            continue
        spare_count = server.cord_count - server.needed_count
        rack = Rack(
            name="r1",
            model=model,
            pdus=pdus,
            statement="in turn",
            cords=(server.cord_count, spare_count),
        )
        loads = tuple(
            Load(
                name=f"r1-n{index + 1}",
                kind="node",
                floor_watts=100,
                outlets=outlets_in_turn(rack, index, server.cord_count),
                spare_count=spare_count,
            )
            for index in range(lcm(each, len(rack.places)) // each)
        )
        yield replace(rack, loads=loads)


def stated_by_cords(rack):
    """Return the same rack, with only the number of its servers' cords in the site file."""
    loads = tuple(replace(load, is_listed=False) for load in rack.loads)
    return replace(rack, statement="cords", loads=loads)


def binding_ratios(rack):
    """Return the highest breaker current of a busy rack, as a fraction of its continuous rating.

    There are two figures: after the worst failure that the wiring must tolerate, and without a
    failure. With several PDUs, the loss of one is such a failure.
    """
    site = Site(racks=(rack,))
    watts = _busy_draws(site, plan_of(site))

    def ratio(case):
        return max(
            case.amperes(breaker, watts) / (CONTINUOUS_RATIO * rating)
            for breaker, rating in case.ratings_amperes.items()
        )

    intact = site.worst_case(may_fail=False)
    failures = [site.worst_case()]
    if len(rack.pdus) > 1:
        failures.append(WorstCase(intact.site.with_failed_feed(f"{rack.name}.a"), {}))
    return max(map(ratio, failures)), ratio(intact)
