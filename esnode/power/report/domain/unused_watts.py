"""Which watts of a power domain its nodes cannot use, and why."""

from collections.abc import Iterator

from cluster.base.ids import NodeId
from cluster.power.domain_ids import is_rack_domain
from cluster.power.fair_share import target
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.nesting import contained_racks
from cluster.power.rebalancing import ROW_ALIVE_SECONDS, bounded_demand, deadband_watts
from cluster.power.units import SHARES_TOTAL, PowerDomainId, watts_of
from esnode.model.documents.verdict import VerdictCause
from esnode.power.report.cause import absence_cause
from esnode.power.report.domain.members import (
    account_of,
    is_slot_retired,
    observe_slot,
    report_of,
    scoped_to,
)
from esnode.power.report.domain.slots import value_of_shares
from esnode.power.report.draw import is_fresh
from esnode.power.report.headroom import live_reports, unclaimed_watts
from esnode.power.report.reported_compliance import (
    member_budget_watts,
)
from esnode.power.report.status import (
    PowerStatus,
)


def stranded_watts(status: PowerStatus, config: DomainConfig) -> int | None:
    """Return the power reserved for members that are not reporting, or None if unknown.

    Rows add up only within one epoch, so a live member in another epoch makes it unknown.
    """
    status = scoped_to(status, config)
    live = {row.node_id: row for row in live_reports(status, config.domain_id)}
    if not live:
        return None
    ledger = status.ledger(config.domain_id)
    if ledger is not None and ledger.epoch is not None:
        epoch = ledger.epoch
        members = ledger.members
    else:
        epoch = max(row.epoch for row in live.values())
        members = config.members_of(epoch)
    rows = [live[member] for member in members if member in live]
    if any(row.epoch != epoch for row in rows):
        return None
    if live.keys() >= {*members, *config.holders}:
        return 0  # reports of different ages can omit the shares that moved in between
    held = sum(row.shares for row in rows)
    # A node in shadow mode has no ledger, but its first shares are not stranded.
    observed = sum(
        shares
        for node_id, shares in config.genesis.shares
        if (report := report_of(status, node_id)) and report.is_observing and node_id not in live
    )
    in_transit = sum(
        promise.shares for row in rows for promise in row.promises if promise.to in live
    )
    shares = max(0, SHARES_TOTAL - held - observed - in_transit)
    watts = watts_of(shares, config.version.watts) + _missed_cut_watts(status, config)
    for node_id in _absent_members(status, config):
        if account_of(status, config, node_id) is None and status.view and status.view.cover_watts:
            # The others count a member that never reported at the highest budget that it may use.
            highest = watts_of(shares, member_budget_watts(status, config, node_id))
            watts = max(watts, min(highest, config.version.watts))
    return watts


def withheld_watts(status: PowerStatus, config: DomainConfig) -> int:
    """Return how much more the reporting members would get and use, if the others reported again.

    A silent member counts at its last demand. Watts that it would also hold as a reporting member
    slow other jobs because the budget is small, and not because the member is silent.
    """
    status = scoped_to(status, config)
    absent = list(_absent_members(status, config))
    if not absent or not (reserved_watts := stranded_watts(status, config)):
        return 0
    reports = list(live_reports(status, config.domain_id))
    trading = [row for row in reports if not row.demand.is_fixed]
    if not trading:
        return 0
    last_reports = [fact.row for node in absent if (fact := account_of(status, config, node))]
    share_value = value_of_shares(status, config)
    demands = {
        row.node_id: bounded_demand(row.demand, share_value, len(config.holders))
        for row in (*last_reports, *trading)
        if not row.demand.is_fixed
    }
    frozen_shares = sum(row.shares for row in reports if row.demand.is_fixed)
    targets = target(max(0, SHARES_TOTAL - frozen_shares), demands, share_value)
    due_watts = sum(
        min(
            watts_of(targets[row.node_id], share_value),
            row.demand.demand_watts,
            row.demand.maximum_watts,
        )
        for row in trading
    )
    # The reserved watts include what the others give up for a member that has missed a cut.
    unreserved_watts = config.version.watts - reserved_watts
    held_watts = unreserved_watts * share_value // max(1, config.version.watts)
    held_watts -= watts_of(frozen_shares, share_value)
    return max(0, min(reserved_watts, due_watts - held_watts))


def _absent_members(status: PowerStatus, config: DomainConfig) -> Iterator[NodeId]:
    """Yield the members whose agents are silent."""
    for node_id in config.holders:
        fact = account_of(status, config, node_id)
        report = report_of(status, node_id)
        if fact is not None and fact.age_seconds <= ROW_ALIVE_SECONDS:
            continue
        if node_id != status.node_id and not (report and is_fresh(report)):
            yield node_id


def absent_names(status: PowerStatus, config: DomainConfig) -> list[str]:
    """Return the names of the domain's absent members, sorted."""
    reports = status.peer_reports
    return sorted(
        reports[node_id].name if node_id in reports else status.name_of(node_id)
        for node_id in _absent_members(status, config)
    )


def _missed_cut_watts(status: PowerStatus, config: DomainConfig) -> int:
    """Return how far the silent members may exceed their shares, because they missed a cut."""
    total = 0
    for slot in config.slots:
        fact = account_of(status, config, slot.node_id)
        if fact is None or fact.age_seconds <= ROW_ALIVE_SECONDS or is_slot_retired(config, slot):
            continue
        if config.version.replaces(fact.row.version):
            allowed = slot.floor_watts + watts_of(fact.row.shares, config.version.watts)
            total += max(0, round(observe_slot(status, config, slot).cap_watts or 0) - allowed)
    return total


def unclaimed_domain_watts(status: PowerStatus, domain_id: PowerDomainId) -> int | None:
    """Return the members' unneeded power, less what silent members may draw beyond theirs."""
    watts = unclaimed_watts(live_reports(status, domain_id))
    return watts and max(0, watts - _missed_cut_watts(status, status.domain_configs[domain_id]))


def usable_domain_watts(status: PowerStatus, domain_id: PowerDomainId) -> int | None:
    """Return what new load can use. A rack's load must also fit the domains above it."""
    own = unclaimed_domain_watts(status, domain_id)
    if own is None or not is_rack_domain(domain_id):
        return own
    above = (
        unclaimed_domain_watts(status, other)
        for other, config in status.domain_configs.items()
        if status.rack in contained_racks(config, status.racks)
    )
    return min((own, *(watts for watts in above if watts is not None)))


def cause_above(status: PowerStatus) -> VerdictCause | None:
    """Return the silent members of a domain above the rack that holds its nodes back."""
    for config in status.domain_configs.values():
        if is_rack_domain(config.domain_id) or status.rack not in contained_racks(
            config, status.racks
        ):
            continue
        scoped = scoped_to(status, config)
        cause = absence_cause(
            config.domain_id,
            config.budget_watts,
            absent_names(scoped, config),
            reserved_watts=stranded_watts(scoped, config),
            withheld_watts=withheld_watts(scoped, config),
        )
        if cause and is_domain_binding(scoped, config):
            return cause
    return None


def is_domain_binding(status: PowerStatus, config: DomainConfig) -> bool:
    """Whether the reachable members ask for more than they hold.

    A node asks only for what its other domains allow, so this is the budget that holds it back.
    A frozen node is held by the freeze instead.
    """
    rows = [row for row in live_reports(status, config.domain_id) if not row.demand.is_fixed]
    share_value = value_of_shares(status, config)
    demands = [row.demand for row in rows]
    demand_watts = sum(min(demand.demand_watts, demand.maximum_watts) for demand in demands)
    held_shares = sum(row.shares + sum(promise.shares for promise in row.promises) for row in rows)
    return demand_watts > watts_of(held_shares, share_value) + max(
        map(deadband_watts, demands), default=0
    )
