"""Measures a rack's total draw, from a rack meter or as the sum of its nodes' readings.
The budget is enforced by the *ledger*, the record of which node may use which part of it. That
needs no measurement. The readings here are a second line of defense, and never an input to the
ledger.
A *slot* is a node's place in the budget. A *static load* is equipment that the budget does not cap,
such as a switch. It counts with fixed watts. A meter's *readers* are the nodes that poll it.
"""

from collections.abc import Iterable, Set
from dataclasses import field
from enum import StrEnum
from typing import Protocol

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass, replace

METERED_ACCURACY_RATIO = 0.03
"""Typical of rack PDUs: vendor data sheets give +-3% plus one digit."""
ESTIMATED_ACCURACY_RATIO = 0.15
"""Accuracy of the node power model (`esnode.telemetry.derive.power`)."""
AGE_SECONDS_MAX = 5.0
"""Older readings are ignored."""
PLAUSIBLE_RATIO_MAX = 1.5
"""A reading above this multiple of the rack's maximum draw is a meter fault."""
RACK_METERS_MAX = 8
METER_ID_CHARACTERS_MAX = 24
"""Both limits keep a node's gossip state within one datagram."""


class MeterState(StrEnum):
    """Why a meter has a value or not. If its readers disagree, the earliest state applies."""

    OK = "ok"
    DISABLED = "disabled"
    PARTIAL = "partial"
    INVALID = "invalid"
    DENIED = "denied"
    STALE = "stale"
    UNREACHABLE = "unreachable"
    MISCONFIGURED = "misconfigured"
    PENDING = "pending"
    STANDBY = "standby"
    NO_READER = "no_reader"
    IMPLAUSIBLE = "implausible"
    FROZEN = "frozen"

    @property
    def is_up(self) -> bool | None:
        """Whether there is a value; None if no value is expected."""
        is_idle = self in (MeterState.DISABLED, MeterState.PENDING, MeterState.STANDBY)
        return None if is_idle else self is MeterState.OK

    @property
    def is_fault(self) -> bool:
        """Whether an operator should act."""
        return self.is_up is False


@dataclass(frozen=True, slots=True, kw_only=True)
class MeterReport:
    """A node's latest reading of one rack meter, as gossiped."""

    id: str
    fingerprint: int
    """Equal for the same circuit under different IDs."""
    state: MeterState
    watts: float | None
    """Set only in the state OK."""
    age_seconds: float
    max_age_seconds: float
    interval_seconds: float | None = None
    """The time between polls; None if it is not reported."""
    currents: bytes = field(default=b"", repr=False)
    """A PDU's encoded line and bank currents; empty without any."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodesDraw:
    """The sum of the draws that a domain's nodes report, in the domain's watts."""

    watts: float
    reporters: Set[NodeId]


@dataclass(frozen=True, slots=True, kw_only=True)
class MeteredDraw:
    """The result of a rack's independent meters."""

    watts: float | None
    """The rack draws at least this much; None if no meter works."""
    age_seconds: float = 0.0
    is_lost: bool = False
    """A meter failed, so the draw may be higher."""
    is_corroborated: bool = False
    """Two nodes read each working meter."""
    repeated_seconds: float = 0.0
    """How much older than its poll a value may be, because a meter refreshes slowly."""
    assumed_watts: float | None = None
    """While a meter is lost: the nodes' draw plus the highest other load that was measured."""
    nodes: NodesDraw | None = None
    """The part of the draw that the nodes explain; None if no node reports a draw."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeDraw:
    """The last known draw of one slot."""

    watts: float | None
    age_seconds: float | None
    is_estimated: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class MeterReading:
    """A measurement of a rack's total draw."""

    watts: float | None
    """None if unknown."""
    age_seconds: float
    """Age of the oldest component."""
    accuracy_ratio: float
    """Relative error."""
    source: str
    """``sum of nodes``, or the meter's name."""
    missing_count: int = 0
    """Slots left out for lack of a fresh reading."""
    note: str = ""
    """Why the reading is implausible; empty if it is plausible."""

    @property
    def is_usable(self) -> bool:
        """Whether the reading is fresh and plausible. With missing slots it is a lower bound."""
        return self.watts is not None and self.age_seconds <= AGE_SECONDS_MAX and not self.note


class Meter(Protocol):
    """A source of whole-rack power readings."""

    @property
    def name(self) -> str:
        """The display name."""
        ...

    async def read(self) -> MeterReading:
        """Take one reading within the meter's timeout. Never raises."""
        ...


def sum_of_nodes(draws: Iterable[NodeDraw], static_watts: int) -> MeterReading:
    """Sum fresh node readings and static loads. With missing nodes, this is a lower bound."""
    fresh_draws: list[NodeDraw] = []
    missing_count = 0
    for draw in draws:
        is_fresh = draw.age_seconds is not None and draw.age_seconds <= AGE_SECONDS_MAX
        if draw.watts is None or not is_fresh:
            missing_count += 1
        else:
            fresh_draws.append(draw)

    # `or 0.0` only narrows the type: a fresh draw has both watts and an age.
    total_watts = sum(draw.watts or 0.0 for draw in fresh_draws)
    error_watts = sum(
        (draw.watts or 0.0)
        * (ESTIMATED_ACCURACY_RATIO if draw.is_estimated else METERED_ACCURACY_RATIO)
        for draw in fresh_draws
    )
    return MeterReading(
        watts=total_watts + static_watts if fresh_draws else None,
        age_seconds=max((draw.age_seconds or 0.0 for draw in fresh_draws), default=0.0),
        accuracy_ratio=error_watts / total_watts if total_watts > 0 else METERED_ACCURACY_RATIO,
        source="sum of nodes",
        missing_count=missing_count,
    )


def check_plausible(reading: MeterReading, *, most_watts: int) -> MeterReading:
    """Flag a reading that is negative or far above the rack's maximum draw, `most_watts`.

    Flagged readings are reported but never cause throttling.
    """
    watts = reading.watts
    if watts is None:
        return reading
    if watts < 0:
        note = f"{reading.source} reports {watts:.0f} W"
    elif most_watts > 0 and watts > PLAUSIBLE_RATIO_MAX * most_watts:
        note = (
            f"{reading.source} reports {watts:.0f} W, but the rack can draw at most {most_watts} W"
        )
    else:
        return reading
    return replace(reading, note=note)
