"""Limits that somebody else set: nvidia-smi, a vendor's service, the baseboard controller.

Pure; `now` is handed in. Apart from the arbiter, which is about our own claims. Rules:

1. A lower limit than ours is respected: it becomes the device's ceiling and is told once. Set
   in-band (the device says that somebody asked for it), it stays until `release`, an operator's
   word: we would undo what a person did. Out-of-band, the hardware itself takes the lower of the
   two, so the ceiling is forgotten after some minutes without it showing, and then tried again.
2. A higher limit than ours is lowered again at once, at most three times; then the device is given
   up: an alarm, once, and it counts at the highest value that was found there. It is still lowered
   once a minute: whoever has stopped raising it must not leave it high for good.
3. Ten minutes of peace (nothing found above ours) and the count starts anew.
4. Nothing is judged while the device may still be on its way to what we wrote (`settle_seconds`),
   nor while its limit is unknown. What we asked for is ours, whether or not we were told that it
   was taken.
5. A limit that was unknown and returns higher is nobody's: a driver that was loaded anew is back at
   its default. Ours is written again as often as that happens. After `release`, an operator's
   word, that holds for whatever is found, higher or lower.

It must not know who the writer is: the hardware does not tell.
Source: the power ledger's specification, 4.11, and the design's section on rack power.
"""

from collections.abc import Iterable
from dataclasses import field

from cluster.base.structs import dataclass
from esnode.readings.limits import EnforcedLimit, LimitRefused

LOWERINGS_MAX = 3
PEACE_SECONDS = 600.0
LOWER_GIVEN_UP_SECONDS = 60.0
"""Between two lowerings of a device that was given up: slow enough to be no fight."""
SETTLE_SECONDS = 2.0
"""Of a limit that was written; the default of `power_settle`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LowerRespected:
    """Somebody holds the device below what we set; it stays there."""

    device: str
    ours_watts: int
    found_watts: int
    is_out_of_band: bool
    """The device still knows our request: the other limiter is not the driver's."""

    @property
    def reason(self) -> str:
        """One line for the journal."""
        how = "out-of-band" if self.is_out_of_band else "by an unknown writer"
        return f"held at {self.found_watts} W {how}, below our {self.ours_watts} W: respected"


@dataclass(frozen=True, slots=True, kw_only=True)
class LowerAgain:
    """Somebody raised the device above what we set: write ours again."""

    device: str
    watts: int
    found_watts: int
    attempt_count: int

    @property
    def reason(self) -> str:
        """One line for the journal."""
        of_how_many = f"{self.attempt_count} of {LOWERINGS_MAX}"
        if self.attempt_count > LOWERINGS_MAX:
            of_how_many = f"from now on every {LOWER_GIVEN_UP_SECONDS:g} s"
        return (
            f"an unknown writer set {self.found_watts} W over our {self.watts} W:"
            f" lowered again ({of_how_many})"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class CameBack:
    """The device was out of sight, and its limit is not ours any more: write ours again."""

    device: str
    ours_watts: int
    found_watts: int

    @property
    def reason(self) -> str:
        """One line for the journal."""
        return (
            f"came back at {self.found_watts} W, not at our {self.ours_watts} W, as after its"
            " driver was loaded anew: set again"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class GivenUp:
    """Somebody goes on raising the device: it counts at what is found, and an operator must look.

    For a split, such a device is a part that is not settable, with the found watts as its maximum.
    It is lowered again all the same, see `ForeignWriters.is_to_lower`.
    """

    device: str
    ours_watts: int
    found_watts: int

    @property
    def reason(self) -> str:
        """One line for the alarm."""
        return (
            f"an unknown writer set {self.found_watts} W over our {self.ours_watts} W again after"
            f" {LOWERINGS_MAX} lowerings: find and stop it; the device counts at"
            f" {self.found_watts} W, and is lowered every {LOWER_GIVEN_UP_SECONDS:g} s"
        )


Finding = LowerRespected | LowerAgain | CameBack | GivenUp


@dataclass(slots=True, eq=False)
class _Watch:
    """What is known of one device."""

    ours_watts: int
    quiet_until_seconds: float
    attempt_count: int = 0
    disturbed_at_seconds: float | None = None
    is_given_up: bool = False
    raised_watts: int = 0
    """The highest that was found above ours since the count began."""
    lowered_seconds: float = 0.0
    """When it was last to be lowered again."""
    is_to_lower: bool = False
    is_out_of_sight: bool = False
    """Its limit was unknown, and none of ours was written since."""
    is_released: bool = False
    """By an operator's word, and none of ours was written since."""
    ceiling_watts: int | None = None
    is_ceiling_out_of_band: bool = False
    ceiling_seen_seconds: float = 0.0
    asked_watts: set[int] = field(default_factory=set)
    """Of orders of which nobody said yet what became of them."""


class ForeignWriters:
    """Tells of each device whether what is in force is ours."""

    def __init__(self, *, settle_seconds: float = SETTLE_SECONDS) -> None:
        self._settle_seconds = settle_seconds
        self._watches: dict[str, _Watch] = {}

    def wrote(self, device: str, watts: int, now: float) -> None:
        """Remember that the device took a limit of ours."""
        quiet_until = now + self._settle_seconds
        watch = self._watches.get(device)
        if watch is None:
            self._watches[device] = _Watch(watts, quiet_until)
        else:
            watch.ours_watts = watts
            watch.quiet_until_seconds = quiet_until
            watch.is_to_lower = watch.is_out_of_sight = watch.is_released = False
            watch.asked_watts.clear()

    def ours_watts(self, device: str) -> int | None:
        """The last limit of ours that the device took; None for none."""
        watch = self._watches.get(device)
        return None if watch is None else watch.ours_watts

    def asked(self, device: str, watts: int) -> None:
        """A limit of ours is on its way: it may be in force although no answer ever comes."""
        if (watch := self._watches.get(device)) is not None:
            watch.asked_watts.add(watts)

    def refused(self, refusal: LimitRefused) -> None:
        """A device did not take a limit of ours, or did not say whether it did."""
        watch, asked = self._watches.get(refusal.device), refusal.asked_watts
        is_certain = refusal.is_postponed or refusal.enforced_watts not in (None, asked)
        if watch is not None and is_certain:
            watch.asked_watts.discard(asked)

    def judge(self, limits: Iterable[EnforcedLimit], now: float) -> tuple[Finding, ...]:
        """What is new about these devices; the caller acts on it and journals its `reason`."""
        findings: list[Finding] = []
        for limit in limits:
            watch = self._watches.get(limit.device)
            if watch is None:
                continue
            if limit.enforced_watts is None:
                watch.is_out_of_sight = True
                continue
            if now < watch.quiet_until_seconds:
                continue
            found = _last_asked(limit)
            if found != watch.ours_watts and found in watch.asked_watts:
                self.wrote(limit.device, found, now)  # whose answer was lost, or came too late
                continue
            watch.is_to_lower = False
            finding: Finding | None
            if _is_nobodys(watch, limit.enforced_watts):
                finding = self._take_back(watch, limit.device, limit.enforced_watts, now)
            elif limit.enforced_watts > watch.ours_watts:
                finding = self._judge_higher(watch, limit.device, limit.enforced_watts, now)
            else:
                watch.is_out_of_sight = watch.is_released = False
                finding = _judge_lower(watch, limit, limit.enforced_watts, now)
                _calm_down(watch, now)
            if finding is not None:
                findings.append(finding)
        return tuple(findings)

    def ceiling_watts(self, device: str) -> int | None:
        """The lower limit of somebody else's that is respected; ``None`` where there is none."""
        watch = self._watches.get(device)
        return None if watch is None else watch.ceiling_watts

    def is_ceiling_out_of_band(self, device: str) -> bool:
        """Whether the hardware itself holds it there, and lets go without a word to us."""
        watch = self._watches.get(device)
        return watch is not None and watch.is_ceiling_out_of_band

    def is_given_up(self, device: str) -> bool:
        """Whether somebody keeps the device above what we set; we lower it now and then alone."""
        watch = self._watches.get(device)
        return watch is not None and watch.is_given_up

    def raised_watts(self, device: str) -> int:
        """The highest that somebody has set a device to that is given up; 0 for any other."""
        watch = self._watches.get(device)
        return watch.raised_watts if watch is not None and watch.is_given_up else 0

    def is_to_lower(self, device: str) -> bool:
        """Whether a device that is given up is to be lowered now all the same."""
        watch = self._watches.get(device)
        return watch is not None and watch.is_given_up and watch.is_to_lower

    def release(self, device: str) -> None:
        """An operator's word: what somebody else did to this device no longer counts."""
        watch = self._watches.get(device)
        if watch is not None:
            watch.ceiling_watts = None
            watch.is_released = True
            _forget_attempts(watch)

    def _take_back(self, watch: _Watch, device: str, found_watts: int, now: float) -> Finding:
        """The write that follows clears the marks; one that fails is asked for again."""
        watch.quiet_until_seconds = now + self._settle_seconds
        watch.is_to_lower = True
        return CameBack(device=device, ours_watts=watch.ours_watts, found_watts=found_watts)

    def _judge_higher(
        self, watch: _Watch, device: str, found_watts: int, now: float
    ) -> Finding | None:
        watch.ceiling_watts = None
        watch.disturbed_at_seconds = now
        watch.raised_watts = max(watch.raised_watts, found_watts)
        if watch.attempt_count >= LOWERINGS_MAX and not watch.is_given_up:
            watch.is_given_up = True
            return GivenUp(device=device, ours_watts=watch.ours_watts, found_watts=found_watts)
        if watch.is_given_up:
            if now - watch.lowered_seconds < LOWER_GIVEN_UP_SECONDS:
                return None
            watch.is_to_lower = True
        watch.lowered_seconds = now
        watch.attempt_count += 1
        # Until the write that follows is made and has settled, the same sight is no new one.
        watch.quiet_until_seconds = now + self._settle_seconds
        return LowerAgain(
            device=device,
            watts=watch.ours_watts,
            found_watts=found_watts,
            attempt_count=watch.attempt_count,
        )


def _last_asked(limit: EnforcedLimit) -> int | None:
    """By whomever, as far as the device tells that apart from what it obeys."""
    return limit.enforced_watts if limit.requested_watts is None else limit.requested_watts


def _is_nobodys(watch: _Watch, found_watts: int) -> bool:
    """Whether a limit that is not ours was set by nobody whom we would have to respect."""
    if watch.is_released:
        return found_watts != watch.ours_watts
    return watch.is_out_of_sight and found_watts > watch.ours_watts


def _judge_lower(
    watch: _Watch, limit: EnforcedLimit, found_watts: int, now: float
) -> Finding | None:
    if found_watts == watch.ours_watts:
        is_old = now - watch.ceiling_seen_seconds >= PEACE_SECONDS
        if watch.ceiling_watts is not None and (
            found_watts > watch.ceiling_watts or (watch.is_ceiling_out_of_band and is_old)
        ):
            watch.ceiling_watts = None
        return None
    is_out_of_band = limit.requested_watts == watch.ours_watts
    is_known = watch.ceiling_watts == found_watts
    watch.ceiling_watts = found_watts
    watch.is_ceiling_out_of_band = is_out_of_band
    watch.ceiling_seen_seconds = now
    if is_known:
        return None
    return LowerRespected(
        device=limit.device,
        ours_watts=watch.ours_watts,
        found_watts=found_watts,
        is_out_of_band=is_out_of_band,
    )


def _calm_down(watch: _Watch, now: float) -> None:
    disturbed = watch.disturbed_at_seconds
    if disturbed is not None and now - disturbed >= PEACE_SECONDS:
        _forget_attempts(watch)


def _forget_attempts(watch: _Watch) -> None:
    watch.attempt_count = 0
    watch.is_given_up = False
    watch.raised_watts = 0
    watch.disturbed_at_seconds = None
