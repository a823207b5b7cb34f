"""Corrects the sum of the reported caps while shares move between nodes.

A node lowers its cap before it gives shares away, and the recipient raises its cap afterwards. The
two report separately. If the donor's report is late or lost, the same watts are in both caps.
"""

from collections.abc import Iterable

from cluster.base.ids import NodeId
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.rebalancing import ROW_ALIVE_SECONDS
from esnode.power.report.status import PowerStatus, RowFact


def overlap_watts(status: PowerStatus, config: DomainConfig) -> int:
    """Return the watts that count in a recipient's cap, and still in its donor's older report.

    The result is 0 unless every member has confirmed the present budget: during a cut, an excess is
    real.
    """
    accounts = []
    for node_id in config.holders:
        account = status.rows.get((config.domain_id, node_id))
        if account is None or account.row.version.sequence != config.version.sequence:
            return 0
        if config.version.replaces(account.row.version):
            return 0  # a higher budget from another branch of the log has the same number
        accounts.append(account)
    credit_ages = _credit_ages(accounts)
    if not credit_ages:
        return 0

    holders = set(config.holders)
    shared_watts = outdated_watts = 0.0
    for slot in config.slots:
        if slot.node_id not in holders:
            continue
        report = status.peer_reports.get(slot.node_id)
        if report is None or report.cap_watts is None or report.age_seconds is None:
            continue
        watts = max(0.0, report.cap_watts - slot.floor_watts)
        shared_watts += watts
        credit_age = credit_ages.get(slot.node_id)
        if credit_age is not None and credit_age < report.age_seconds <= ROW_ALIVE_SECONDS:
            outdated_watts += watts
    return max(0, round(min(outdated_watts, shared_watts - config.version.watts)))


def _credit_ages(accounts: Iterable[RowFact]) -> dict[NodeId, float]:
    """Return, for each donor, the age of the newest account that has received shares from it."""
    oldest_first = sorted(accounts, key=lambda account: account.age_seconds, reverse=True)
    return {
        credit.donor: account.age_seconds
        for account in oldest_first
        for credit in account.row.credits
    }
