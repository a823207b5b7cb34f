"""What power control may conclude from a meter in one tick, and what the next agent must know."""

from enum import Enum
from math import inf

import msgspec

from cluster.base.structs import dataclass
from esnode.model.readings.power import METER_AGE_SECONDS_MAX
from esnode.power.measure.node_estimate.estimator import DrawEstimate, LoadEvidence


class MeterState(Enum):
    """Whether a meter can be used, or why not. The values are stored."""

    TRUSTED = "trusted"
    STARTING = "starting"
    """No reading has been compared with the devices' draw yet."""
    SUSPECT = "suspect"
    """The value may be frozen. That raises no alarm, because a working meter soon changes it."""
    MISSING = "missing"
    STALE = "stale"
    UNCHECKED = "unchecked"
    TOO_HIGH = "too_high"
    BELOW_DEVICES = "below_devices"
    STUCK = "stuck"
    FROZEN = "frozen"

    @property
    def is_outdated(self) -> bool:
        """Whether the meter is distrusted because its readings may describe an earlier load."""
        return self in (MeterState.BELOW_DEVICES, MeterState.STUCK, MeterState.FROZEN)


_PROBLEMS = {
    MeterState.MISSING: "is missing or does not answer",
    MeterState.STALE: f"has no reading from the last {METER_AGE_SECONDS_MAX:.0f} s",
    MeterState.UNCHECKED: "cannot be checked while a device's draw is unknown",
    MeterState.TOO_HIGH: "shows more than the {subject} can draw",
    MeterState.BELOW_DEVICES: "shows less than the devices alone draw",
    MeterState.STUCK: "does not follow the devices' draw",
    MeterState.FROZEN: "has stopped changing, although it used to waver",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class MeterVerdict:
    """The judgement of one meter in one tick. Only a trusted meter gives any figures."""

    state: MeterState = MeterState.STARTING
    subject: str = "node"
    """What the meter measures."""
    draw: DrawEstimate | None = None
    """The present draw and its bounds."""
    evidence: LoadEvidence | None = None
    """The bounds that the last reading alone gives."""
    period_seconds: float = 0.0
    """The meter's value describes the load at some time within this many seconds before now."""

    @property
    def may_raise_cap(self) -> bool:
        """Whether the draw has an upper bound. The first value of a fit gives none."""
        return self.draw is not None and self.draw.high_watts < inf

    @property
    def problem(self) -> str:
        """Completes "the node meter ..."; empty unless an operator should know."""
        return _PROBLEMS.get(self.state, "").format(subject=self.subject)


class HeldValue(msgspec.Struct, frozen=True, kw_only=True):
    """What is known about a value that a meter keeps showing. Field names are stored.

    A new estimator, as after a restart, sees only a constant value under a constant load. It would
    trust a meter that the last estimator had seen fail. The record ends with the value.
    """

    source: str
    watts: float
    state: MeterState = MeterState.TRUSTED
    patience_seconds: float | None = None
    """How long a working meter may repeat the value; None if it may do so for ever."""
    devices: tuple[str, ...] = ()
    devices_range_watts: tuple[float, float] | None = None
    """What those devices drew in the period that the value describes."""
