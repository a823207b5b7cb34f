"""What the nodes' account reports prove about their caps, for an agent that may have no ledger.

A node's cap is its fixed *floor* plus its *shares*, a fraction of the budget's shared watts. When
an operator lowers the budget (a *cut*) or adds a temporary limit, each node lowers its cap only
once it learns of that. Its account report, called a *row*, names the version of the budget that it
uses. A node that has not reported the new version may still use its shares at the value of an older
one.
"""

from cluster.base.ids import KEY_ID_BYTES, NodeId
from cluster.power.confirmed import highest_budget_watts
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.limit_enforcer import EARLY_SECONDS, LimitCompliance
from cluster.power.limit_schedule import cap_levels, current_window
from cluster.power.rebalancing import holdings
from cluster.power.rows import AccountReport
from cluster.power.units import SHARES_TOTAL, watts_of
from esnode.power.report.status import PowerStatus

_NO_MEMBER = NodeId(bytes(KEY_ID_BYTES))


def member_budget_watts(status: PowerStatus, config: DomainConfig, node_id: NodeId) -> int:
    """Return the shared watts of the highest budget that a member may be using."""
    fact = status.rows.get((config.domain_id, node_id))
    sequence = 0 if fact else status.confirmations().get(config.domain_id, {}).get(node_id, 0)
    return highest_budget_watts(config.budgets, fact.row if fact else None, sequence)


def silent_cap_watts(row: AccountReport, config: DomainConfig) -> int:
    """Return how far above its floor a node that missed a cut may go, whatever its last cap was."""
    if not config.version.replaces(row.version):
        return 0
    watts = watts_of(row.shares, highest_budget_watts(config.budgets, row))
    return min(watts, row.demand.maximum_watts)


def reported_compliance(status: PowerStatus, config: DomainConfig) -> LimitCompliance | None:
    """Check the lowest limit on the caps as a member does: low caps alone are no proof.

    A member has *confirmed* the limit if its latest report is from after the limit began and uses a
    budget within it. All other shares count at the highest budget that an unconfirmed member may
    still use.
    """
    now = status.unix_seconds
    by_id = cap_levels(status.limits, config.budget_watts, now, now)
    active = (rack_limit.limit for rack_limit in status.limits if rack_limit.limit.id in by_id)
    limit = min(active, key=lambda candidate: by_id[candidate.id], default=None)
    if limit is None or (window := current_window(limit, now)) is None:
        return None
    shared_watts = config.layout.shared_watts(by_id[limit.id])
    worst_watts = shared_watts

    # Only a report made after `since` can confirm the limit.
    since = max(
        limit.written_unix_seconds + 1, window.start - limit.terms.ramp_seconds - EARLY_SECONDS
    )
    rows = []
    unconfirmed = set()
    for node_id in config.holders:
        fact = status.rows.get((config.domain_id, node_id))
        is_reported = fact and fact.row.version.sequence and now - fact.age_seconds >= since
        if fact and is_reported and fact.row.version.watts <= shared_watts:
            rows.append(fact.row)
        else:
            unconfirmed.add(node_id)
            worst_watts = max(worst_watts, member_budget_watts(status, config, node_id))
    if not unconfirmed:
        return LimitCompliance(shared_watts, frozenset())

    # Average the budgets, weighted by shares. Shares that no confirmed member holds count at the
    # worst budget.
    shares = holdings({row.node_id: row for row in rows}, _NO_MEMBER, {})
    unaccounted = max(0, SHARES_TOTAL - sum(shares.values()))
    total = unaccounted * worst_watts + sum(shares[row.node_id] * row.version.watts for row in rows)
    return LimitCompliance(total // SHARES_TOTAL, frozenset(unconfirmed))
