"""Emergency throttling when measured rack power exceeds the budget.

Normally, the *ledger* keeps the nodes' caps within the budget. The *dynamic* watts are the part of
the budget above the margin and the nodes' fixed floors; only they can be cut.

This backs up the ledger against faulty nodes, ineffective caps and underestimated loads. It only
lowers caps, so a false alarm costs throughput but never safety.

A *witness* (a node that reads the meter) broadcasts a total *cut*, as a fraction of the rack's
dynamic watts. Totals tolerate lost, duplicate and late messages, and two witnesses never cut twice.
Lower priorities are cut more. Each request *holds* the depth that it asks for, for at least a
minute. What no request holds is released in randomly timed steps. One witness can cut at most half,
and only for a few minutes unless it is the only live reader.

With independent rack meters, every node evaluates the gossiped total. It then also holds the depth
that a load outside the nodes still needs (`lasting_load`), and a release step uses at most half of
the room that the meters show. If a meter stays lost, the nodes' draw and the other load that it
last measured must leave room for a whole step. A PDU's current above its rating counts like a
metered excess in the domains that cover its circuit.

Source: S. Li et al., Thunderbolt, OSDI 2020 (multiplicative decrease, random release).
"""

from collections import deque
from collections.abc import Sequence
from math import ceil, inf
from random import Random
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace
from cluster.power.meter import MeteredDraw
from cluster.power.metered_current import MeteredCurrent
from cluster.power.units import EMERGENCY_RATIO

MILLION = 1_000_000
MEASURED_RATIO_MAX = EMERGENCY_RATIO
"""Fraction of the budget that triggers throttling."""
EXCESS_FACTOR = 1.15
"""A cut removes this multiple of the measured excess."""
MEASUREMENT_AGE_SECONDS_MAX = 5.0
"""Older readings are ignored."""
REPEAT_SECONDS = 0.5
"""Readings this soon after a deeper cut may not reflect it yet."""
CUT_ALONE_PARTS_MAX = 500_000
"""Maximum cut by a single witness."""
WITNESS_SECONDS = 5.0
"""Reports within this window corroborate each other."""
HOLD_SECONDS_MIN = 60.0
HOLD_SECONDS_MAX = 80.0
"""Each request holds its depth for a random time between the two limits."""
RELEASE_SECONDS_MIN = 5.0
RELEASE_SECONDS_MAX = 10.0
RELEASE_FACTOR = 0.7
"""The part of the cut that remains after a release step."""
CUT_PARTS_MIN = 10_000
"""A smaller cut is released in one step."""
LOST_SECONDS_MAX = 30.0
"""A meter that is lost for a shorter time pauses the release, but does not renew the hold."""
_STEP_RATIO_MIN = 0.03
"""A smaller part of the cut is not worth a release step."""
_ROOM_RATIO = 0.5
"""The part of a meter's room that one step may use. Fans add to every watt that a GPU draws."""
_ROOM_SECONDS = 40.0
"""The room is the least of this period, so a job's pause does not count."""
ALONE_SECONDS_MAX = 240.0
"""How long an uncorroborated witness can sustain a cut."""
ALONE_REST_RATIO = 0.25
"""Rate at which that allowance recovers while the witness sustains no cut."""
CLASS_FACTORS = (1, 2, 4, 8)
"""Relative depth of the cut, by priority class."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EmergencyMessage:
    """A witness's request to throttle the rack."""

    witness: NodeId
    stamp: int
    """Orders messages: the incarnation in the upper bits, then a counter."""
    cut_parts_per_million: int
    """The total cut, relative to the rack's dynamic watts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BroadcastEmergency:
    """Send several copies of a throttle request to every rack member."""

    message: EmergencyMessage


@dataclass(frozen=True, slots=True, kw_only=True)
class CutChanged:
    """The emergency cut changed; the cap must be recomputed."""

    cut_parts_per_million: int
    reason: str
    witness: NodeId | None = None
    """The peer whose report raised the cut."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnconfirmedOverload:
    """An alert that a witness went uncorroborated for too long."""

    line: str


Effect = BroadcastEmergency | CutChanged | UnconfirmedOverload


@dataclass(frozen=True, slots=True, kw_only=True)
class EmergencyView:
    """A snapshot of emergency throttling."""

    cut_parts_per_million: int
    witnesses: tuple[NodeId, ...]
    """Nodes that recently reported an overload."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Report:
    """A witness's latest report."""

    stamp: int
    cut_parts: int
    received_at: float


class _Hold(NamedTuple):
    """The cut stays at least this deep until a time."""

    cut_parts: int
    until: float


class _Room(NamedTuple):
    """The largest release step that one reading permits."""

    step_parts: float
    at_seconds: float


class _Excess(NamedTuple):
    """How far one metered value is above its threshold, in the domain's watts."""

    watts: float
    highest_watts: float
    """What it may be while a meter is lost."""
    age_seconds: float
    """Like `watts`, -inf without a reading."""
    is_corroborated: bool
    reason: str


class EmergencyThrottle:
    """The emergency throttle state of one node.

    A cut has three sources: the sum of the nodes' draws, the rack's own meters, and a peer's
    report. Each becomes an `EmergencyMessage` and passes through `_apply_report`, which deepens the
    cut, beyond half only if two witnesses request that, and holds the requested depth. `advance`
    releases the rest, and `throttle_watts` gives this node's part. Cuts are in parts per million.
    """

    def __init__(
        self, own_id: NodeId, *, first_stamp: int, rng: Random, noun: str = "rack"
    ) -> None:
        """`noun` names the power domain in messages."""
        self._own_id = own_id
        self._noun = noun
        self._stamp = first_stamp
        self._rng = rng
        self._reports: dict[NodeId, _Report] = {}
        self._cut_parts = 0
        self.raised_at = -inf
        """When the cut last became deeper."""
        self.can_lower_limit = True
        """Whether a deeper cut could lower any live member's limits. The owner keeps it current."""
        self._holds: deque[_Hold] = deque()
        """The deepest first, which also ends first."""
        self._hold_seconds = HOLD_SECONDS_MAX
        self._rooms: deque[_Room] = deque()
        self._lost_since: float | None = None
        """When a meter was lost; None while all work."""
        self._release_at: float | None = None
        self._last_report_at: float | None = None
        """Time of the latest report from any witness."""
        self._lone_witness_seconds = 0.0
        """How long the cut has relied on an uncorroborated witness."""
        self._is_lone_witness_ignored = False
        """Set when that time runs out, until it has recovered completely."""
        self._released_at = -inf
        self._metered_until = inf
        """Cap changes before this time show in the rack's meters."""
        self._is_restored = False
        """The cut is from before a restart, and no report has confirmed it since."""

    def restore(self, cut_parts: int, now: float) -> list[Effect]:
        """Continue a cut from before a restart, with a new hold."""
        self._cut_parts = cut_parts
        self._is_restored = True
        self._hold_seconds = self._uniform(HOLD_SECONDS_MIN, HOLD_SECONDS_MAX)
        self._hold(cut_parts, now)
        return [self._changed("it was in force before the restart")]

    @property
    def cut_ratio(self) -> float:
        """The cut, as a fraction of the dynamic watts."""
        return self._cut_parts / MILLION

    def _hold(self, cut_parts: int, now: float) -> None:
        """Keep the cut from being released below this depth."""
        hold = _Hold(min(cut_parts, self._cut_parts), now + self._hold_seconds)
        while self._holds and self._holds[-1].cut_parts <= hold.cut_parts:
            self._holds.pop()
        self._holds.append(hold)
        if hold.cut_parts == self._cut_parts:
            self._release_at = hold.until

    def handle_summed_draw(
        self,
        watts: float | None,
        age_seconds: float,
        budget_total_watts: int,
        now: float,
        *,
        budget_watts: int,
        is_only_reader: bool = False,
    ) -> list[Effect]:
        """Handle a rack meter reading, ignoring missing or stale values.

        `budget_watts` is the dynamic part of the budget. `is_only_reader` means that no other live
        node could corroborate the reading.
        """
        if watts is None or age_seconds > MEASUREMENT_AGE_SECONDS_MAX:
            return []
        excess = watts - MEASURED_RATIO_MAX * budget_total_watts
        if excess <= 0:
            return []
        if now - age_seconds < self.raised_at + REPEAT_SECONDS:
            return []  # the reading may not show the last cut yet, which would cut twice
        reason = f"the {self._noun} draws {watts:.0f} W of {budget_total_watts} W"
        cut_parts = self._deeper_cut(excess, budget_watts)
        return self._request(cut_parts, reason, now, is_only_reader=is_only_reader)

    def handle_metered_draw(
        self,
        draw: MeteredDraw | None,
        budget_total_watts: int,
        now: float,
        *,
        budget_watts: int,
        lag_seconds: float,
        currents: Sequence[MeteredCurrent] = (),
        is_only_member: bool = False,
        lasting_ratio: float = 0.0,
    ) -> list[Effect]:
        """Deepen or renew the cut according to the rack's meters; None if there are none.

        A cap change takes `lag_seconds` to show in a reading. A current counts like a draw that is
        in the same ratio to the budget as the current is to its rating. The only live member of a
        circuit has no second witness, so two readers of the meter are enough for any cut.
        `lasting_ratio` is the excess that busy nodes would cause, as a part of the dynamic watts.
        """
        excesses = [] if draw is None else [self._draw_excess(draw, budget_total_watts)]
        for current in currents:
            watts = (current.ratio - MEASURED_RATIO_MAX) * budget_total_watts
            excesses.append(
                _Excess(watts, watts, current.age_seconds, current.is_corroborated, current.reason)
            )
        oldest_seconds = max((excess.age_seconds for excess in excesses), default=-inf)
        self._metered_until = now - oldest_seconds - lag_seconds
        if draw is None or not draw.is_lost:
            self._lost_since = None
        elif self._lost_since is None:
            self._lost_since = now
        if not excesses:
            self._rooms.clear()
            return []

        self._record_room(max(excess.watts for excess in excesses), budget_watts, now)
        # Only a reading that shows the last cut may deepen it.
        shown = [
            excess
            for excess in excesses
            if excess.watts > 0 and self.raised_at <= now - excess.age_seconds - lag_seconds
        ]
        if shown:
            highest = max(shown, key=lambda excess: excess.watts)
            deepest = MILLION
            if not highest.is_corroborated:
                deepest = max(self._cut_parts, CUT_ALONE_PARTS_MAX)
            cut_parts = min(deepest, self._deeper_cut(highest.watts, budget_watts))
        else:
            highest = max(excesses, key=lambda excess: excess.highest_watts)
            cut_parts = self._needed_cut(highest, lasting_ratio, budget_watts, now)
            if not cut_parts:
                return []
            # The peers may have released a restored cut long ago, so it is not sent.
            # COMPAT(0.13): nor is a much lower depth, for which those agents hold their whole cut.
            if self._is_restored or cut_parts <= self._released_cut():
                self._hold(cut_parts, now)
                return []
        is_corroborated = is_only_member and highest.is_corroborated
        return self._request(
            cut_parts, highest.reason, now, is_only_reader=True, is_corroborated=is_corroborated
        )

    def _record_room(self, excess_watts: float, budget_watts: int, now: float) -> None:
        step_parts = -_ROOM_RATIO * excess_watts / max(1, budget_watts) * MILLION
        self._rooms.append(_Room(step_parts, now))
        while now - self._rooms[0].at_seconds > _ROOM_SECONDS:
            self._rooms.popleft()

    def _needed_cut(
        self, highest: _Excess, lasting_ratio: float, budget_watts: int, now: float
    ) -> int:
        """Return the part of the present cut that the meters still justify."""
        cut_parts = self._cut_parts
        if self._rooms[-1].step_parts < _STEP_RATIO_MIN * cut_parts:
            return cut_parts
        if self._lost_since is not None and not self._is_release_paused(now):
            step_watts = (cut_parts - self._released_cut()) / MILLION * budget_watts
            if highest.highest_watts + step_watts > 0:
                return cut_parts
        return min(cut_parts, max(0, ceil(EXCESS_FACTOR * lasting_ratio * MILLION)))

    def _is_release_paused(self, now: float) -> bool:
        return self._lost_since is not None and now - self._lost_since < LOST_SECONDS_MAX

    def _draw_excess(self, draw: MeteredDraw, budget_total_watts: int) -> _Excess:
        threshold_watts = MEASURED_RATIO_MAX * budget_total_watts
        watts = age_seconds = -inf
        reason = f"a {self._noun} meter failed"
        if draw.watts is not None:
            age_seconds = draw.age_seconds + draw.repeated_seconds
            watts = draw.watts - threshold_watts
            reason = f"the {self._noun}'s meters show {draw.watts:.0f} W of {budget_total_watts} W"
        # If a meter is lost, the draw may be as high as assumed, or unbounded without a basis.
        highest_watts = watts
        if draw.is_lost:
            assumed_watts = inf if draw.assumed_watts is None else draw.assumed_watts
            highest_watts = max(watts, assumed_watts - threshold_watts)
        return _Excess(watts, highest_watts, age_seconds, draw.is_corroborated, reason)

    def _deeper_cut(self, excess_watts: float, budget_watts: int) -> int:
        if self._cut_parts and not self.can_lower_limit:
            return self._cut_parts  # a deeper cut would only take longer to release
        if budget_watts <= 0:
            return MILLION
        added_parts = ceil(EXCESS_FACTOR * excess_watts / budget_watts * MILLION)
        return min(MILLION, self._cut_parts + added_parts)

    def _released_cut(self) -> int:
        """Return the cut after a whole release step."""
        return 0 if self._cut_parts < CUT_PARTS_MIN else int(self._cut_parts * RELEASE_FACTOR)

    def _request(
        self,
        cut_parts: int,
        reason: str,
        now: float,
        *,
        is_only_reader: bool,
        is_corroborated: bool = False,
    ) -> list[Effect]:
        self._stamp += 1
        message = EmergencyMessage(
            witness=self._own_id, stamp=self._stamp, cut_parts_per_million=cut_parts
        )
        effects = self._apply_report(
            message, reason, now, is_only_reader=is_only_reader, is_corroborated=is_corroborated
        )
        return [BroadcastEmergency(message=message), *effects]

    def receive(self, message: EmergencyMessage, now: float) -> list[Effect]:
        """Handle another witness's report, ignoring stale and duplicate messages."""
        if message.witness == self._own_id:
            return []
        return self._apply_report(
            message, f"{message.witness.short} measured the {self._noun} over budget", now
        )

    def advance(self, now: float) -> list[Effect]:
        """Release one step of the cut if due."""
        if self._release_at is None or now < self._release_at:
            return []
        is_unseen = self._released_at > self._metered_until  # the last step does not show yet
        if is_unseen or self._is_release_paused(now):
            self._release_at = now + REPEAT_SECONDS
            return []
        while self._holds and self._holds[0].until <= now:
            self._holds.popleft()
        held_parts = self._holds[0].cut_parts if self._holds else 0
        room_parts = min((room.step_parts for room in self._rooms), default=inf)
        cut_parts = ceil(max(self._released_cut(), held_parts, self._cut_parts - room_parts))
        if self._cut_parts - cut_parts < _STEP_RATIO_MIN * self._cut_parts:
            self._release_at = now + RELEASE_SECONDS_MIN
            return []
        self._cut_parts = cut_parts
        self._released_at = now
        self._release_at = None
        if self._cut_parts:
            self._release_at = now + self._uniform(RELEASE_SECONDS_MIN, RELEASE_SECONDS_MAX)
        if self._cut_parts and self._cut_parts == held_parts:
            return [self._changed("the remaining overload needs no deeper throttle")]
        return [self._changed("no further overload was measured")]

    def release(self, reason: str) -> list[Effect]:
        """End the cut at once, because its cause is known to be gone."""
        if not self._cut_parts:
            return []
        self._cut_parts = 0
        self._release_at = None
        self._holds.clear()
        self._reports = {
            witness: replace(report, cut_parts=0) for witness, report in self._reports.items()
        }
        return [self._changed(reason)]

    def deadline(self) -> float | None:
        """Return when `advance` is next due."""
        return self._release_at

    def throttle_watts(
        self, cap_watts: int, priority: int, watts_by_class: Sequence[int] = ()
    ) -> int:
        """Return the watts to subtract from the node's normal cap.

        `watts_by_class` is the rack's dynamic allocation by priority; if empty, cuts are uniform.
        """
        if self._cut_parts <= 0 or cap_watts <= 0:
            return 0
        ratio = class_cut_ratio(self._cut_parts / MILLION, priority, watts_by_class)
        return min(cap_watts, ceil(cap_watts * ratio))

    def view(self, now: float) -> EmergencyView:
        """Return the current cut and its witnesses."""
        return EmergencyView(
            cut_parts_per_million=self._cut_parts,
            witnesses=tuple(sorted(self._recent(now))),
        )

    def _apply_report(
        self,
        message: EmergencyMessage,
        reason: str,
        now: float,
        *,
        is_only_reader: bool = False,
        is_corroborated: bool = False,
    ) -> list[Effect]:
        previous = self._reports.get(message.witness)
        cut_parts = min(MILLION, message.cut_parts_per_million)
        if cut_parts <= 0 or (previous is not None and previous.stamp >= message.stamp):
            return []
        self._reports[message.witness] = _Report(
            stamp=message.stamp, cut_parts=cut_parts, received_at=now
        )
        is_honoured, alerts = self._should_honour(
            message.witness, now, is_only_reader=is_only_reader
        )
        if not is_honoured:
            return alerts
        if cut_parts >= self._cut_parts:
            self._is_restored = False
        corroborated_parts = cut_parts if is_corroborated else self._corroborated_cut(now)
        if corroborated_parts <= self._cut_parts:
            self._hold(cut_parts, now)
            return []
        self._cut_parts = corroborated_parts
        self.raised_at = now
        self._hold_seconds = self._uniform(HOLD_SECONDS_MIN, HOLD_SECONDS_MAX)
        self._hold(corroborated_parts, now)
        return [self._changed(reason, None if message.witness == self._own_id else message.witness)]

    def _should_honour(
        self, witness: NodeId, now: float, *, is_only_reader: bool
    ) -> tuple[bool, list[Effect]]:
        """Decide whether to honour a report; an uncorroborated witness has a time limit.

        The limit does not apply to the only live reader.
        """
        previous_report_at = self._last_report_at
        self._last_report_at = now
        if is_only_reader or len(self._recent(now)) > 1:
            self._lone_witness_seconds = 0.0
            self._is_lone_witness_ignored = False
            return True, []
        # The witness is charged for the time that its last report held the cut. The rest of the
        # time since that report pays the charge back.
        elapsed = 0.0 if previous_report_at is None else now - previous_report_at
        held_seconds = 0.0 if self._is_lone_witness_ignored else min(elapsed, HOLD_SECONDS_MAX)
        recovered_seconds = (elapsed - held_seconds) * ALONE_REST_RATIO
        self._lone_witness_seconds = max(
            0.0, self._lone_witness_seconds + held_seconds - recovered_seconds
        )
        if self._lone_witness_seconds <= 0:
            self._is_lone_witness_ignored = False
        if self._is_lone_witness_ignored:
            return False, []
        if self._lone_witness_seconds <= ALONE_SECONDS_MAX:
            return True, []
        self._is_lone_witness_ignored = True
        witness_name = "this node" if witness == self._own_id else witness.short
        line = (
            f"only {witness_name} has reported the {self._noun} over budget for "
            f"{ALONE_SECONDS_MAX:.0f} s; its unconfirmed reports are temporarily ignored; "
            f"check the {self._noun}'s actual draw"
        )
        return False, [UnconfirmedOverload(line=line)]

    def _corroborated_cut(self, now: float) -> int:
        """Return the largest cut requested by two witnesses, or by one within its limit."""
        cuts = sorted((report.cut_parts for report in self._recent(now).values()), reverse=True)
        second = cuts[1] if len(cuts) > 1 else 0
        return max(min(cuts[0], CUT_ALONE_PARTS_MAX), second)

    def _recent(self, now: float) -> dict[NodeId, _Report]:
        return {
            witness: report
            for witness, report in self._reports.items()
            if now - report.received_at <= WITNESS_SECONDS
        }

    def _uniform(self, least: float, most: float) -> float:
        return least + (most - least) * self._rng.random()

    def _changed(self, reason: str, witness: NodeId | None = None) -> CutChanged:
        return CutChanged(cut_parts_per_million=self._cut_parts, reason=reason, witness=witness)


def class_cut_ratio(cut_ratio: float, priority: int, watts_by_class: Sequence[int] = ()) -> float:
    """Return the fraction to cut from a priority class so the rack total is `cut_ratio`.

    Cuts are proportional to `CLASS_FACTORS`. When a class reaches 100%, others absorb the rest.
    """
    own_class = min(max(priority, 0), len(CLASS_FACTORS) - 1)
    if sum(watts_by_class) <= 0 or len(watts_by_class) > len(CLASS_FACTORS):
        return min(1.0, cut_ratio)
    cut_watts = cut_ratio * sum(watts_by_class)
    # Each class is cut by `base_ratio` times its factor. Cut ever more of the lowest priorities
    # completely, until no other class would lose more than it has.
    base_ratio = 1.0
    for first_emptied in range(len(watts_by_class), 0, -1):
        weighted_watts = sum(
            watts * CLASS_FACTORS[index]
            for index, watts in enumerate(watts_by_class[:first_emptied])
        )
        emptied_watts = sum(watts_by_class[first_emptied:])
        if weighted_watts <= 0:
            continue
        base_ratio = max(0.0, cut_watts - emptied_watts) / weighted_watts
        if base_ratio * CLASS_FACTORS[first_emptied - 1] <= 1.0:
            break
    return min(1.0, base_ratio * CLASS_FACTORS[own_class])
