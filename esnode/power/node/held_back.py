"""Finds what slows a node besides its budget: temporary limits, site limits, absent peers.

The results explain to an operator why work is power-capped. A node's cap is set by the tightest of
its *power domains*: its rack, and any row or feed with a budget. Three other things can slow it:

- A temporary limit, or the *fallback*: the lower budget that applies while a feed is lost.
- A *site limit*: a GPU limit that another program has set, and that the agent does not exceed.
- A member that has stopped reporting. Its part of the budget stays reserved (*stranded*).
"""

from collections.abc import Iterator
from math import inf

from cluster.base.structs import replace
from cluster.power.domain_ids import is_rack_domain
from cluster.power.feeds import FALLBACK_ID
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.limit_schedule import levels
from cluster.power.rebalancing import DEADBAND_WATTS_MIN, ROW_ALIVE_SECONDS
from cluster.status.conditions import Condition, ConditionKind, Severity
from cluster.status.unmet import UnmetKind
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import watts_text
from esnode.base.times import utc_text
from esnode.model.power_shortfall import PowerShortfall
from esnode.model.readings.clock_causes import is_power_throttled
from esnode.model.readings.snapshot import Snapshot
from esnode.power.mode import Mode
from esnode.power.node.controller import PowerController
from esnode.power.node.view import is_peak_binding, power_status_of, throttle_watts_of
from esnode.power.report.status_rack import describe_domain

CHECK_SECONDS = 5.0
SHORTFALL_RATIO = 0.03
"""Smaller shortfalls are ignored because demand is an estimate."""
SPARE_RATIO = 0.03
"""Less unclaimed power than this part of a budget is not worth lifting a limit for."""
_RECOVERY_SECONDS = 15.0
"""GPU limits stay low for a while after a temporary limit ends."""


def _capping_domain(power: PowerController) -> DomainConfig | None:
    """Return the domain that sets the node's cap, which by default is its rack."""
    rack_state = power.deps.rack_state
    domain_id = power.governor.power.binding_domain(power.deps.clock()) if power.governor else None
    return rack_state.domain_configs.get(domain_id) if domain_id else rack_state.rack_config


def unmet_demand(power: PowerController) -> tuple[int, int] | None:
    """Return the node's demand and cap in watts, if a cap well below that demand throttles it."""
    governor = power.governor
    writer = power.limits.writer if governor else None
    if governor is None or writer is None or not writer.devices.draws.is_throttled:
        return None
    view = governor.power.view(power.now())
    if view.actuator.in_force_watts is None:
        return None
    demand = governor.floor_watts + view.demand.demand_watts
    cap = governor.floor_watts + view.actuator.in_force_watts
    if demand > 0 and demand - cap > SHORTFALL_RATIO * demand:
        return demand, cap
    return None


def power_shortfall(power: PowerController) -> PowerShortfall | None:
    """Return `unmet_demand` with its causes. This builds the power status, so it costs more."""
    if power.governor is None or (unmet := unmet_demand(power)) is None:
        return None
    demand_watts, cap_watts = unmet
    domain_id = power.governor.power.binding_domain(power.now())
    limit, is_fallback = _temporary_limit(power)
    return PowerShortfall(
        demand_watts=demand_watts,
        cap_watts=cap_watts,
        binding_domain="" if not domain_id or is_rack_domain(domain_id) else domain_id,
        is_peak_binding=is_peak_binding(power),
        temporary_limit=limit,
        is_fallback=is_fallback,
        throttle_watts=throttle_watts_of(power),
    )


def _temporary_limit(power: PowerController) -> tuple[str, bool]:
    """Describe the limit on the domain that sets the node's cap, and say if it is a fallback.

    The description is empty if no limit is in force.
    """
    config = _capping_domain(power)
    status = power_status_of(power)
    if config is None or (domain_id := config.domain_id) not in status.domain_configs:
        return "", False
    domain = describe_domain(status, domain_id)
    if not (in_force := domain.get("limit")):
        return "", False
    is_fallback = in_force["id"] == FALLBACK_ID
    if is_fallback and (fallback := domain.get("fallback")):
        return f"the {FALLBACK_ID} of {domain_id} ({fallback['reason']})", True
    text = f"temporary limit {in_force['id']}"
    for limit in domain["limits"]:
        if limit["id"] != in_force["id"]:
            continue
        if limit["reason"]:
            text += f" ({limit['reason']})"
        if end := limit["end_unix_seconds"]:
            text += f" until {utc_text(end)}"
    return text, is_fallback


def is_failing_closed(power: PowerController) -> bool:
    """Whether the limits are lowest for a reason that no larger budget would change."""
    is_unbounded = any(finding.kind is UnmetKind.GPU_UNBOUNDED for finding in power.findings)
    return is_unbounded or power.deps.mode.mode is Mode.HELD_LOWEST


def recent_limit_source(power: PowerController, now_unix_seconds: float) -> str:
    """Return what bounds the node's cap: ``temporary``, ``fallback`` or, for a budget, ``rack``."""
    if (config := _capping_domain(power)) is None:
        return "rack"
    limits = power.deps.rack_state.domain_limits.get(config.domain_id, ())
    since = now_unix_seconds - _RECOVERY_SECONDS
    if not (by_id := levels(limits, config.budget_watts, since, now_unix_seconds)):
        return "rack"
    return "fallback" if min(by_id, key=by_id.__getitem__) == FALLBACK_ID else "temporary"


def is_site_limited(power: PowerController, snapshot: Snapshot) -> bool:
    """Whether the site's limit throttles a GPU, while every budget holds with power to spare."""
    governor = power.governor
    writer = power.limits.writer
    if governor is None or writer is None or governor.freeze:
        return False
    throttled = {
        gpu.uuid for gpu in snapshot.gpus if gpu.reading and is_power_throttled(gpu.reading)
    }
    views = writer.devices.views() if throttled else ()
    if not any(view.held_by == "site" and view.range.device in throttled for view in views):
        return False
    status = power_status_of(power)
    for domain_id, config in status.domain_configs.items():
        domain = describe_domain(status, domain_id)
        # Only the ledger reports state the demand in terms of the shared watts, also under a peak.
        # A slot that reports no demand counts at its floor.
        accounts = (status.rows.get((domain_id, node_id)) for node_id in config.holders)
        demand_watts = sum(slot.floor_watts for slot in config.slots)
        demand_watts += sum(account.row.demand.demand_watts for account in accounts if account)
        spare_watts = domain["floors_watts"] + domain["shared_watts"] - demand_watts
        # Grade C means that the budget is not enforced.
        if (
            domain["grade"] == "C"
            or domain.get("limit")
            or spare_watts < SPARE_RATIO * demand_watts
        ):
            return False
    return True


def withheld_power(power: PowerController) -> Iterator[Condition]:
    """Name the absent members whose shares slow the others, or put a fallback out of reach."""
    rack_state = power.deps.rack_state
    now = power.deps.clock()
    for domain_id, config in rack_state.domain_configs.items():
        if power.governor is None or domain_id not in power.governor.power.domain_ids:
            continue
        peers = (node_id for node_id in config.holders if node_id != rack_state.own_id)
        ages = [power.governor.power.row_age_seconds(domain_id, node_id, now) for node_id in peers]
        is_uncovered = rack_state.fallbacks.is_uncovered(domain_id, now)
        if not is_uncovered and all(age is not None and age <= ROW_ALIVE_SECONDS for age in ages):
            continue  # the usual case, decided without building the status
        status = power_status_of(power)
        domain = describe_domain(status, domain_id)
        names = shortened_list(domain["absent_nodes"])
        watts = domain["stranded_watts"] or 0
        # An absent member's watts matter only if the other nodes could use them.
        is_short = domain["is_binding"] or (status.view is not None and status.view.cover_watts)
        if is_uncovered:
            text = (
                f"{domain_id} cannot meet its fallback with the power held by "
                f"{names or 'older agents'}"
            )
            condition = Condition.of(ConditionKind.POWER_WITHHELD, text, domain_id)
            yield replace(condition, severity=Severity.WARNING)
        elif names and is_short and watts > DEADBAND_WATTS_MIN:
            text = (
                f"{watts_text(watts)} of {domain_id}, held by {names} (not reporting), cannot be "
                "traded"
            )
            yield Condition.of(ConditionKind.POWER_WITHHELD, text, domain_id)


class SiteLimitMonitor:
    """Reports `is_site_limited` after three checks in a row, and `withheld_power` after two."""

    def __init__(self, power: PowerController) -> None:
        self._power = power
        self._checked_seconds = -inf
        self._site_limited_count = 0
        self._withheld: tuple[Condition, ...] = ()
        self._was_withheld = False

    def conditions(self, snapshot: Snapshot) -> Iterator[Condition]:
        """Yield the conditions while they last."""
        if (now := self._power.deps.clock()) - self._checked_seconds >= CHECK_SECONDS:
            self._checked_seconds = now
            self._site_limited_count = (
                self._site_limited_count + 1 if is_site_limited(self._power, snapshot) else 0
            )
            self._was_withheld = bool(self._withheld)
            self._withheld = tuple(withheld_power(self._power))
        if self._site_limited_count >= 3:
            yield Condition.of(ConditionKind.SITE_LIMITED)
        if self._was_withheld:
            yield from self._withheld
