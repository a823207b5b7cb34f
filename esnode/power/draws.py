"""What the limited devices of this machine draw: by every look at their limits, and by snapshots.

Pure; `now` is handed in. Its own file because looks come five times a second and snapshots when
metrics are collected: what is decided follows the newest, and what is compared with the machine's
own meter is of the snapshot, which reads both at one moment. Devices that say nothing of their draw
at a look are known by snapshots alone. It must not know caps.
"""

from collections.abc import Iterable, Mapping, Sequence

from cluster.base.structs import dataclass
from esnode.power.limits.compliance import Obedience
from esnode.power.limits.settling import Settling
from esnode.readings.limits import EnforcedLimit

LOOK_SECONDS_MAX = 2.0
"""A look that is older says no more than a snapshot."""
PEAK_SECONDS = 0.3
"""A pause of a job that is shorter is none: what a device drew before it counts. Work waits for
data and for other ranks all the time, and watts that were let go take seconds to come back."""
NEWS_WATTS = 25.0
"""By so much a draw has to move for anybody to be told before the next second."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceLoad:
    """What one device does."""

    draw_watts: float | None
    is_capped: bool | None
    """Whether its limit holds it back; None where it does not say."""
    age_seconds: float | None = None
    """Of the draw; None where that is not known."""


class Draws:
    """The draws of all devices, and whether they follow the limits."""

    def __init__(self, settle_seconds: float) -> None:
        self.settling = Settling()
        self.obedience = Obedience(settle_seconds)
        self.told: Mapping[str, DeviceLoad] = {}
        """By the newest snapshot."""
        self._looked: dict[str, list[tuple[DeviceLoad, float]]] = {}
        self._known: dict[str, DeviceLoad] = {}
        """What was there when `has_news` was asked for the last time."""
        self._lines: list[str] = []
        self._now_seconds = 0.0

    def seen(self, limits: Iterable[EnforcedLimit], now: float) -> None:
        """What devices say at a look."""
        self._now_seconds = now
        draws: dict[str, tuple[float, float]] = {}
        for one in limits:
            if one.draw_watts is not None:
                load = DeviceLoad(
                    draw_watts=float(one.draw_watts), is_capped=one.is_held_back, age_seconds=0.0
                )
                recent = [
                    known
                    for known in self._looked.get(one.device, [])
                    if now - known[1] < PEAK_SECONDS
                ]
                self._looked[one.device] = [*recent, (load, now)]
                draws[one.device] = (float(one.draw_watts), 0.0)
        self._judge(draws, now)

    def loaded(self, loads: Mapping[str, DeviceLoad], now: float) -> tuple[str, ...]:
        """What a snapshot says; who does not keep its limit, a line for each, once."""
        self.told, self._now_seconds = loads, now
        draws = {
            device: (load.draw_watts, load.age_seconds)
            for device, load in loads.items()
            if load.draw_watts is not None
            and load.age_seconds is not None
            and not self._is_looked(device)
        }
        self._judge(draws, now)
        lines, self._lines = tuple(self._lines), []
        return lines

    def newest(self, device: str) -> DeviceLoad | None:
        """What a device does now, as far as anybody knows."""
        if not self._is_looked(device):
            return self.told.get(device)
        loads = [load for load, _ in self._looked[device]]
        return DeviceLoad(
            draw_watts=max(load.draw_watts or 0.0 for load in loads),
            is_capped=None
            if loads[-1].is_capped is None
            else any(load.is_capped for load in loads),
            age_seconds=0.0,
        )

    def loads(self, devices: Iterable[str]) -> dict[str, DeviceLoad]:
        """The same of several, but for those of whom nothing is known."""
        loads = {device: self.newest(device) for device in devices}
        return {device: load for device, load in loads.items() if load is not None}

    def told_watts(self, devices: Iterable[str]) -> float | None:
        """What they drew together by the last snapshot; None when one does not say."""
        return _sum([self.told.get(device) for device in devices])

    def newest_watts(self, devices: Iterable[str]) -> float | None:
        """What they draw together now; None when one does not say."""
        return _sum([self.newest(device) for device in devices])

    def has_news(self) -> bool:
        """Whether a device was held back or let go, or draws far more or less, since last asked."""
        is_new = False
        for device, load in self.loads(self._looked).items():
            known = self._known.get(device)
            if known is None or known.is_capped != load.is_capped or _is_far(known, load):
                self._known[device], is_new = load, True
        return is_new

    def _is_looked(self, device: str) -> bool:
        looked = self._looked.get(device, [])
        return bool(looked) and self._now_seconds - looked[-1][1] <= LOOK_SECONDS_MAX

    def _judge(self, draws: Mapping[str, tuple[float, float]], now: float) -> None:
        self.settling.drew(draws, now)
        self._lines += self.obedience.drew(draws, now)


def _sum(loads: Sequence[DeviceLoad | None]) -> float | None:
    draws = [load.draw_watts for load in loads if load and load.draw_watts is not None]
    return sum(draws) if draws and len(draws) == len(loads) else None


def _is_far(one: DeviceLoad, other: DeviceLoad) -> bool:
    return abs((one.draw_watts or 0.0) - (other.draw_watts or 0.0)) > NEWS_WATTS
