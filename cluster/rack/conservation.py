"""Whether the accounts of a rack, added up, come to more shares than there are: told, not obeyed.

Its own file because it is the one look at all accounts at once. The ledger needs none; but a member
that makes shares up, or one that goes on with an old copy of its book, shows here. Accounts are
heard at different times, and between two of them shares move: so of each member counts the least
that it said in the last seconds, in which all said something. What a member promises to another
that is heard counts there, once it is credited. So the sum is never too high by what is on its way.
It must not know what anybody should have.
"""

from collections.abc import Sequence

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.rack.rebalancing import ROW_ALIVE_SECONDS
from cluster.rack.rows import Row
from cluster.rack.units import SHARES_TOTAL, Epoch

WINDOW_SECONDS = ROW_ALIVE_SECONDS + 4.0
"""Longer than a row is on its way to a member that counts as alive."""
SURE_SECONDS = 10.0
"""An excess that is gone sooner was rows that were lost."""


@dataclass(slots=True, kw_only=True)
class _Said:
    """One account, for as long as it was told unchanged."""

    row: Row
    last_seconds: float


class Sum:
    """The accounts of one currency over the last seconds."""

    def __init__(self) -> None:
        self._said: dict[NodeId, list[_Said]] = {}
        self._over_since_seconds: float | None = None

    def hear(self, row: Row, now: float) -> None:
        """An account, newer than those before; this node's own, too."""
        said = self._said.setdefault(row.node_id, [])
        if said and _is_alike(said[-1].row, row):
            said[-1].last_seconds = now
            return
        said.append(_Said(row=row, last_seconds=now))
        first = next(
            (place for place, one in enumerate(said) if one.last_seconds >= now - WINDOW_SECONDS),
            len(said) - 1,
        )
        del said[: max(0, first - 1)]  # the one before was true when the window began

    def excess_shares(self, members: Sequence[NodeId], epoch: Epoch, now: float) -> int:
        """How much more than the whole has been told for some time; 0 while nothing is wrong."""
        fresh = {
            member: said
            for member in members
            if (said := self._said.get(member)) and now - said[-1].last_seconds <= ROW_ALIVE_SECONDS
        }
        newest = (said[-1].row for said in fresh.values())
        if sum(row.shares + sum(one.shares for one in row.promises) for row in newest) <= (
            SHARES_TOTAL
        ):
            self._over_since_seconds = None
            return 0  # the least of each is not more
        total = sum(
            min(_held(one.row, fresh) for one in said)
            for said in fresh.values()
            if all(one.row.epoch == epoch for one in said)
        )
        if total <= SHARES_TOTAL:
            self._over_since_seconds = None
            return 0
        if self._over_since_seconds is None:
            self._over_since_seconds = now
        is_sure = now - self._over_since_seconds >= SURE_SECONDS
        return total - SHARES_TOTAL if is_sure else 0


def _held(row: Row, fresh: dict[NodeId, list[_Said]]) -> int:
    """What an account holds, and what it has sent to those who cannot say whether they have it."""
    return row.shares + sum(one.shares for one in row.promises if one.to not in fresh)


def _is_alike(one: Row, other: Row) -> bool:
    return (one.shares, one.promises, one.epoch) == (other.shares, other.promises, other.epoch)
