"""Accounts for the last minute of a domain, so that nodes can use what others leave unused.

Under a peak, the budget bounds the domain's mean draw in every minute, and each node has a part of
that budget, its *allowance*. The *pool* is the members that gossip the draw by which they regulate.
Every other member keeps within its own allowance, or is already counted at its cap. So the budget
holds if the pool uses no more than the sum of its allowances.

Each node keeps this account by itself, and derives what it may draw:

1. While the domain is *free*, only the shares of the peak bound the caps. The domain stays free as
   long as every minute that has begun can be kept by drawing a little less for its remainder.
2. Otherwise, the nodes that use their allowances divide what the others leave unused at present.
3. If a minute has used too much, every node that drew on the pool in that minute helps to repay it.

The nodes need not agree. Each sees the whole pool's excess, and cuts further while that remains.
"""

from collections import deque
from collections.abc import Collection, Iterator, Mapping
from math import inf
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.power.regulator import DEBT_SECONDS, SLACK_RATIO_MAX

MINUTE_SECONDS = 60.0
REPAYMENT_RATIO = 0.04
"""Freedom ends before a minute would need a deeper cut than this part of the allowances."""
ROOM_RATIO = 0.06
"""Freedom returns only if the last minute left this much unused. Feedback leaves less in a busy
rack, which would otherwise alternate between excess and cut."""
_REPAY_SECONDS_MIN = 10.0
"""Caps cannot follow a quicker cut. The margin covers what this leaves unpaid."""
_CUT_RATIO_MAX = 0.15
"""A node that has lost its peers does not repay a whole row's excess."""
_FRESH_SECONDS = 3.5
"""An older draw may be that of a dead agent. One lost message stays below this."""
_HOLD_SECONDS = 2.5
"""A shorter pause is part of a training step, and leaves nothing for other nodes."""
_UNUSED_RATIO_MIN = 0.05
"""Less than this below its allowance, a node may be repaying its own debt, or its meter may err."""
_STEP_SECONDS_MAX = 5.0
"""A longer time between updates was not observed."""


class Member(NamedTuple):
    """A regulating member's part of the domain, in the domain's watts."""

    allowance_watts: float
    floor_watts: float
    cap_watts: float
    """The highest cap that its shares permit."""


class PooledDraw(NamedTuple):
    """A node's gossiped draw at the inlet; None if the node keeps out of the pool."""

    watts: float | None
    at_seconds: float


class _Draw(NamedTuple):
    watts: float
    at_seconds: float


class _Step(NamedTuple):
    start_seconds: float
    excess_joules: float


class _Minute(NamedTuple):
    """A minute that has begun, and what the pool has used in it beyond its allowances."""

    start_seconds: float
    left_seconds: float
    excess_joules: float


class MinuteAccount:
    """One node's account of one domain. `update` sets `is_free` and `extra_ratio` every second."""

    def __init__(self) -> None:
        self.is_free = False
        self.extra_ratio = 0.0
        """How far this node may draw above its allowance, as a part of that; negative to repay."""
        self._draws: dict[NodeId, deque[_Draw]] = {}
        self._steps: deque[_Step] = deque()
        self._cut_ratio = 0.0
        self._updated_seconds = self._extra_seconds = -inf

    @property
    def is_bursting(self) -> bool:
        """Whether the pool draws more than its allowances, which cannot last."""
        return self.is_free and bool(self._steps) and self._steps[-1].excess_joules > 0

    def record(self, node_id: NodeId, watts: float | None, at_seconds: float) -> None:
        """Record a member's draw; None if the member keeps out of the pool."""
        draws = self._draws.setdefault(node_id, deque())
        if draws and at_seconds <= draws[-1].at_seconds:
            return
        if watts is None:
            draws.clear()
            return
        draws.append(_Draw(watts, at_seconds))
        while at_seconds - draws[0].at_seconds > _HOLD_SECONDS:
            draws.popleft()

    def update(
        self,
        own_id: NodeId,
        members: Mapping[NodeId, Member],
        now: float,
        *,
        may_be_free: bool,
        settle_seconds: float,
        relay_seconds: float,
    ) -> None:
        """Add the time since the last update, and decide what this node may draw.

        A lower cap takes `settle_seconds`, and draws from other racks come `relay_seconds` late.
        """
        pool = {node_id: one for node_id, one in members.items() if self._draws.get(node_id)}
        latest = {node_id: self._draws[node_id][-1] for node_id in pool}
        allowed_watts = sum(member.allowance_watts for member in pool.values())
        excess_watts = sum(draw.watts for draw in latest.values()) - allowed_watts
        self._add_step(excess_watts, now)
        if allowed_watts <= 0:
            self.is_free = False
            self.extra_ratio = 0.0
            return

        fresh = {
            node_id: pool[node_id]
            for node_id, draw in latest.items()
            if now - draw.at_seconds <= _FRESH_SECONDS + relay_seconds
        }
        minutes = list(self._minutes(now))
        mean_age = sum(now - draw.at_seconds for draw in latest.values()) / len(latest)
        repayable_watts = pool_repayable_watts(pool.values())
        self.is_free = (
            may_be_free
            and own_id in pool
            and len(fresh) == len(pool)
            and (self.is_free or self._has_room(minutes[-1], excess_watts, allowed_watts))
            and _can_keep(minutes, excess_watts, repayable_watts, mean_age + settle_seconds)
        )

        if self.is_free:
            self._cut_ratio = 0.0
            self.extra_ratio = SLACK_RATIO_MAX
        else:
            self._cut_ratio = self._needed_cut_ratio(minutes, allowed_watts)
            unused_ratio = (
                self._unused_ratio(own_id, fresh, allowed_watts) if own_id in pool else 0.0
            )
            self.extra_ratio = unused_ratio - self._cut_ratio
        if self.extra_ratio > 0:
            self._extra_seconds = now

    def _add_step(self, excess_watts: float, now: float) -> None:
        elapsed = now - self._updated_seconds
        if elapsed > _STEP_SECONDS_MAX:
            # Caps stay while an agent is paused, so an excess may have lasted. Nothing was saved.
            excess_watts = max(0.0, excess_watts) if self.extra_ratio > 0 else 0.0
            self.is_free = False
        if elapsed <= MINUTE_SECONDS:
            self._steps.append(_Step(self._updated_seconds, excess_watts * elapsed))
        self._updated_seconds = now
        while self._steps and now - self._steps[0].start_seconds > MINUTE_SECONDS:
            self._steps.popleft()

    def _minutes(self, now: float) -> Iterator[_Minute]:
        """Yield the minutes that have begun, the oldest last."""
        joules = 0.0
        yield _Minute(now, MINUTE_SECONDS, joules)
        for start_seconds, excess_joules in reversed(self._steps):
            joules += excess_joules
            yield _Minute(start_seconds, start_seconds + MINUTE_SECONDS - now, joules)

    def _has_room(self, last: _Minute, excess_watts: float, allowed_watts: float) -> bool:
        """Whether the last minute and the present draw are both well within the allowances."""
        known_seconds = MINUTE_SECONDS - last.left_seconds
        # A restarted node must first see as much saved as the pool can have owed at its start.
        needed_seconds = max(ROOM_RATIO * known_seconds, REPAYMENT_RATIO * MINUTE_SECONDS)
        # Demand must have fallen, and not only the draw because of the cut.
        needed_ratio = REPAYMENT_RATIO + 3 * self._cut_ratio
        return (
            last.excess_joules < -needed_seconds * allowed_watts
            and excess_watts < -needed_ratio * allowed_watts
        )

    def _needed_cut_ratio(self, minutes: list[_Minute], allowed_watts: float) -> float:
        """Return the repayment. The nodes' own debts keep the minutes without any extra draw."""
        cuts = (
            (minute.excess_joules / allowed_watts - DEBT_SECONDS)
            / max(minute.left_seconds, _REPAY_SECONDS_MIN)
            for minute in minutes
            if minute.start_seconds <= self._extra_seconds
        )
        return min(_CUT_RATIO_MAX, max((0.0, *cuts)))

    def _unused_ratio(
        self, own_id: NodeId, fresh: Mapping[NodeId, Member], allowed_watts: float
    ) -> float:
        """Divide what some members leave unused among the others, and return this node's ratio."""
        unused_watts = 0.0
        users_watts = allowed_watts
        for node_id, member in fresh.items():
            usable_watts = (1 - _UNUSED_RATIO_MIN - self._cut_ratio) * member.allowance_watts
            draw_watts = max(draw.watts for draw in self._draws[node_id])
            if draw_watts < usable_watts:
                if node_id == own_id:
                    return 0.0
                unused_watts += usable_watts - draw_watts
                users_watts -= member.allowance_watts
        return min(SLACK_RATIO_MAX, unused_watts / max(1.0, users_watts))


def pool_repayable_watts(pool: Collection[Member]) -> float:
    """Return how far the pool can stay below its allowances, even if an agent dies at its cap."""
    allowed_watts = sum(member.allowance_watts for member in pool)
    lowest_watts = sum(member.floor_watts for member in pool) + max(
        min(member.cap_watts, (1 + SLACK_RATIO_MAX) * member.allowance_watts) - member.floor_watts
        for member in pool
    )
    return max(0.0, min(REPAYMENT_RATIO * allowed_watts, allowed_watts - lowest_watts))


def _can_keep(
    minutes: list[_Minute], excess_watts: float, repayable_watts: float, reaction_seconds: float
) -> bool:
    """Whether every minute can be kept if the present draw lasts until a cut takes effect."""
    return all(
        joules + min(left_seconds, reaction_seconds) * excess_watts
        <= repayable_watts * max(0.0, left_seconds - reaction_seconds)
        for _, left_seconds, joules in minutes
    )
