"""The limits that thermal care holds down, on their way through the one arbiter.

Its own file because a limit is a claim here, and never written past the place where all claims on
a device meet (`powering.devices`). Under a rack's budget the rack's own loop carries the claim
within a second; without one nobody else writes, so it is done from here, and what was in force
before is where the way back ends. An agent that has just begun does not know yet which of the two
holds, and writes nothing; and what an earlier one held never raises a limit that was found lower.
It must not know heat.
"""

from collections.abc import Iterable, Mapping

from cluster.base.structs import dataclass, replace
from esnode.control.cooling.policy import Kept
from esnode.power.cap_writer import PowerHardware
from esnode.power.controller import Powering
from esnode.power.limits.arbiter import Claim, Source

REASON = "it is too hot"


@dataclass(frozen=True, slots=True, kw_only=True)
class Hold:
    """One limit that is held down."""

    watts: int
    before_watts: int | None
    """In force before; None where that is not known, and then it is not raised without a cap."""
    is_returning: bool = False
    """No ceiling is wished for any more: only what was before is to be back."""
    resumed_watts: int | None = None
    """At what an earlier agent held it, until that was compared with what is in force now."""


class HeldLimits:
    """Those of one machine."""

    def __init__(self, power: Powering) -> None:
        self._power = power
        self._holds: dict[str, Hold] = {}
        self._is_claimed = False

    @property
    def holds(self) -> Mapping[str, Hold]:
        """By GPU."""
        return self._holds

    @property
    def befores(self) -> Mapping[str, int]:
        """What was in force before, by GPU."""
        return {
            gpu: hold.before_watts
            for gpu, hold in self._holds.items()
            if hold.before_watts is not None
        }

    def watts(self, gpu: str) -> int | None:
        """At what it is held; None where it is not."""
        hold = self._holds.get(gpu)
        return None if hold is None or hold.is_returning else hold.watts

    def why_none(self) -> str:
        """Why no GPU's power can be limited here; empty where one's can."""
        hardware = self._power.hardware
        if self._power.static_reason:
            return self._power.static_reason
        if not isinstance(hardware, PowerHardware):
            return hardware.reason
        is_any = any(view.range.kind == "gpu" for view in hardware.devices.views())
        return hardware.trouble or ("" if is_any else "no GPU here takes a limit")

    def why_not(self, gpu: str) -> str:
        """Why its power cannot be limited here, in one line; empty where it can."""
        hardware = self._power.hardware
        if (why := self.why_none()) or not isinstance(hardware, PowerHardware):
            return why
        is_known = any(view.range.device == gpu for view in hardware.devices.views())
        return "" if is_known else "it takes no limit"

    def in_force_watts(self, gpu: str) -> int | None:
        """What it obeys now, by the last look; None for unknown."""
        hardware = self._power.hardware
        if not isinstance(hardware, PowerHardware):
            return None
        views = (view for view in hardware.devices.views() if view.range.device == gpu)
        return next((view.enforced_watts for view in views), None)

    async def look(self, gpu: str) -> int | None:
        """What it obeys now, by a look at the devices; None for unknown."""
        hardware = self._power.hardware
        if isinstance(hardware, PowerHardware):
            await hardware.look()
        return self.in_force_watts(gpu)

    def refusal(self, gpu: str) -> str:
        """What it said to the last write that it did not take."""
        hardware = self._power.hardware
        if not isinstance(hardware, PowerHardware):
            return ""
        views = (view for view in hardware.devices.views() if view.range.device == gpu)
        return next((view.refusal for view in views), "")

    # -- what is held -----------------------------------------------------------------------------

    def hold(self, gpu: str, watts: int, before_watts: int) -> None:
        """Hold it down from now on."""
        known = self._holds.get(gpu)
        before = before_watts if known is None else known.before_watts
        self._holds[gpu] = Hold(watts=watts, before_watts=before)

    def resume(self, gpu: str, watts: int, before_watts: int | None) -> None:
        """Go on holding what an earlier agent held."""
        self._holds[gpu] = Hold(watts=watts, before_watts=before_watts, resumed_watts=watts)

    def follow(self, gpu: str, watts: int | None) -> bool:
        """Another ceiling, or none; whether it is over, but for the way back."""
        hold = self._holds[gpu]
        before = None if self._is_governed else hold.before_watts
        is_over = watts is None or (before is not None and watts >= before and watts > hold.watts)
        if is_over:
            back = hold.watts if before is None else before
            self._holds[gpu] = replace(hold, watts=back, is_returning=True)
        else:
            assert watts is not None
            self._holds[gpu] = replace(hold, watts=watts, is_returning=False)
        return is_over

    def freeze(self, gpu: str) -> bool:
        """Go no further on the way back; whether it was on it."""
        hold = self._holds.get(gpu)
        if hold is None or not hold.is_returning:
            return False
        in_force = self.in_force_watts(gpu)
        watts = hold.watts if in_force is None else min(hold.watts, in_force)
        self._holds[gpu] = replace(hold, watts=watts, is_returning=False)
        return True

    def forget(self, gpu: str) -> None:
        """It never came to it."""
        self._holds.pop(gpu, None)

    def dress(self, kept: Iterable[Kept]) -> tuple[Kept, ...]:
        """What is kept of heat, with the ceilings that are really in force."""
        watts = {gpu: self._kept_watts(gpu, hold) for gpu, hold in self._holds.items()}
        return tuple(replace(one, ceiling_watts=watts.get(one.gpu)) for one in kept)

    def _kept_watts(self, gpu: str, hold: Hold) -> int:
        """What the next agent finds or more, unless somebody else went lower: so it can tell.

        A step up counts once the device has taken it.
        """
        hardware = self._power.hardware
        if hold.resumed_watts is not None:
            return min(hold.watts, hold.resumed_watts)
        if not isinstance(hardware, PowerHardware) or not self._is_free(hardware):
            return hold.watts
        shows = hardware.devices.may_show(gpu)
        if shows is None or hardware.devices.foreign.ceiling_watts(gpu) is not None:
            return hold.watts
        return min(hold.watts, shows)

    # -- into the hardware ------------------------------------------------------------------------

    async def write(self) -> tuple[tuple[str, str], ...]:
        """Hand in the claims; without a cap, look at the devices and bring them there.

        Returns (GPU, in one line what its limit is now) for each that is held no more.
        """
        hardware = self._power.hardware
        if not isinstance(hardware, PowerHardware) or not (self._holds or self._is_claimed):
            return ()
        if self._holds and self._is_writer(hardware):
            await hardware.look()
            self._respect_lower(hardware)
        hardware.devices.claim(Source.THERMAL, self._claims(hardware))
        self._is_claimed = bool(self._holds)
        if self._holds and self._is_writer(hardware):
            await hardware.arrange(REASON, Source.THERMAL.text)
        ended = {
            gpu: line
            for gpu, hold in self._holds.items()
            if hold.is_returning and (line := self._end_of(gpu, hold, hardware))
        }
        for gpu in ended:
            del self._holds[gpu]
        return tuple(ended.items())

    def _end_of(self, gpu: str, hold: Hold, hardware: PowerHardware) -> str:
        """What its limit is now, where the way back has ended; empty while it goes on.

        A device that takes no raise now is asked again and again: no cut is forgotten.
        """
        if self._is_governed:
            return "the share of its rack decides again"
        in_force, foreign = self.in_force_watts(gpu), hardware.devices.foreign.ceiling_watts(gpu)
        if foreign is not None and foreign < hold.watts:
            return f"somebody else holds it at {foreign} W"
        if in_force is None or in_force < hold.watts:
            return ""
        if hold.before_watts is None:
            return f"it stays at {in_force} W: what it was before is not known"
        return f"{in_force} W in force, as before"

    @property
    def _is_governed(self) -> bool:
        """Whether the rack's loop writes the limits of this machine."""
        return self._power.governed is not None

    def _is_writer(self, hardware: PowerHardware) -> bool:
        """Whether limits are written from here.

        Not before rack power has said that no share bounds this machine, or has set a cap: what is
        in force may be the share, and nothing else would keep a claim below it.
        """
        if self._is_governed or self._power.static_reason:
            return False
        return self._power.means.gate.is_open or hardware.devices.cap_watts is not None

    def _respect_lower(self, hardware: PowerHardware) -> None:
        """Whoever went below a cut while there was no agent meant it: that is what was before."""
        if not self._is_free(hardware):
            return
        for gpu, hold in self._holds.items():
            found = hardware.devices.may_show(gpu)
            if hold.resumed_watts is None or found is None:
                continue
            if found < hold.resumed_watts:
                hold = replace(hold, watts=min(hold.watts, found), before_watts=found)
            self._holds[gpu] = replace(hold, resumed_watts=None)

    def _is_free(self, hardware: PowerHardware) -> bool:
        """Whether limits are written from here, and no cap bounds them."""
        return self._is_writer(hardware) and hardware.devices.cap_watts is None

    def _claims(self, hardware: PowerHardware) -> dict[str, Claim]:
        lowest = {view.range.device: view.range.minimum_watts for view in hardware.devices.views()}
        found = {}
        for gpu, hold in self._holds.items():
            if hold.resumed_watts is not None and self._is_free(hardware):
                continue  # what it obeys is not known, so any limit might be a raise
            watts = max(hold.watts, lowest.get(gpu, 0))
            if hold.before_watts is not None and not self._is_governed:
                watts = min(watts, hold.before_watts)
            found[gpu] = Claim(source=Source.THERMAL, watts=watts)
        return found
