"""In-memory devices with power limits, which can obey, lag, hang or refuse."""

import threading
from dataclasses import dataclass, field

from esnode.drivers.base import DeviceFault, PowerLimitRefused
from esnode.drivers.limits import FoundDevices
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import EnforcedLimit, LimitRange


@dataclass
class MemoryDevice:
    """A device whose attributes set its behaviour."""

    enforced_watts: int = 700
    requested_watts: int = 700
    minimum_watts: int = 200
    maximum_watts: int = 700
    refuses: bool = False
    is_late: bool = False
    """The device accepts a new limit, but keeps enforcing the old one."""
    is_lost: bool = False
    is_gone: bool = False
    """The device is lost, and its driver lists it as lost."""
    is_rangeless: bool = False
    gate: threading.Event | None = None
    """If present, calls block until this event is set."""
    default_watts: int | None = None
    bmc_watts: int = 1_000_000


@dataclass
class MemoryDevices:
    """A fake driver for in-memory devices, which records every write of a power limit in order."""

    devices: dict[str, MemoryDevice]
    name: str = "memory"
    writes: list[tuple[str, int]] = field(default_factory=list)
    sums: list[int] = field(default_factory=list)
    """The total of the enforced limits after each write."""

    def discover(self) -> FoundDevices:
        gone = [name for name, device in self.devices.items() if device.is_gone]
        return FoundDevices(
            devices=tuple(name for name in self.devices if name not in gone),
            absent=tuple(Absence(what=f"gpu:{name}", reason="it is lost") for name in gone),
        )

    def limit_range(self, device: str) -> LimitRange | Absence:
        known = self._reach(device)
        if known.is_rangeless:
            return Absence(what=f"limit:{device}", reason="no range")
        return LimitRange(
            device=device,
            kind="gpu",
            minimum_watts=known.minimum_watts,
            maximum_watts=known.maximum_watts,
            default_watts=known.default_watts,
        )

    def enforced(self, device: str) -> EnforcedLimit:
        known = self._reach(device)
        return EnforcedLimit(
            device=device,
            enforced_watts=min(known.enforced_watts, known.bmc_watts),
            requested_watts=known.requested_watts,
        )

    def set_limit(self, device: str, watts: int) -> None:
        known = self._reach(device)
        self.writes.append((device, watts))
        if known.refuses:
            raise PowerLimitRefused(f"{device} refuses")
        known.requested_watts = watts
        if not known.is_late:
            known.enforced_watts = watts
        self.sums.append(sum(one.enforced_watts for one in self.devices.values()))

    def _reach(self, device: str) -> MemoryDevice:
        known = self.devices[device]
        if known.gate is not None:
            known.gate.wait(30.0)
        if known.is_lost or known.is_gone:
            raise DeviceFault(f"{device} is lost", is_lost=True)
        return known
