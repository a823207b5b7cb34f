"""The budget at which a silent member's shares must be valued."""

from collections.abc import Mapping, Sequence

from cluster.base.ids import NodeId
from cluster.power.rows import AccountReport
from cluster.power.units import BudgetVersion, PowerDomainId

Confirmations = Mapping[PowerDomainId, Mapping[NodeId, int]]
"""The sequence number of the last budget that each member has reported as enforced."""


def highest_budget_watts(
    versions: Sequence[BudgetVersion], row: AccountReport | None, confirmed_sequence: int = 0
) -> int:
    """Return the shared watts of the highest budget that a member may be using.

    A ledger never returns to a budget before one that it has confirmed. The evidence is the
    member's last report or, after a restart, the persisted `confirmed_sequence`. If that names no
    known version, any budget is possible. A report with fewer watts than its budget was made under
    a temporary limit, which may have ended.
    """
    if row is not None and row.version in versions:
        # The reported budget, or any that is not older.
        return max(version.watts for version in versions if not row.version.replaces(version))

    sequence = confirmed_sequence if row is None else row.version.sequence
    if all(version.sequence != sequence for version in versions):
        return max(version.watts for version in versions)
    reported_watts = 0 if row is None else row.version.watts
    watts_since = (version.watts for version in versions if version.sequence >= sequence)
    return max(reported_watts, *watts_since)
