"""Vendor-independent `GpuDriver` over sysfs.

Files are open only during a read, so the kernel module can be unloaded at any time.

It serves AMD and Intel GPUs, which the kernel exposes through its DRM (Direct Rendering Manager)
subsystem. A `Cap` is a card's power limit and the range in which it can be set.
"""

import threading
from functools import partial
from pathlib import Path

from cluster.base.structs import replace
from esnode.drivers.answers import require_answer
from esnode.drivers.base import DeviceFault, DriverUnavailable, PowerLimitRefused
from esnode.drivers.drm.cards import Card, is_asleep, list_cards
from esnode.drivers.drm.fields import SysfsFieldReader
from esnode.drivers.drm.vendor import Cap, Vendor
from esnode.drivers.files import ReadFile, Unreadable, WriteFile, list_folder, read_text, write_text
from esnode.drivers.pci import read_errors
from esnode.model.readings.events import GpuEvent
from esnode.model.readings.gpu import EVERYTHING, GpuIdentity, GpuInventory, GpuReading
from esnode.model.readings.gpu_detail import GpuDetail
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import EnforcedLimit, round_up

ASLEEP = "the card is suspended and reading it would wake it"
BUSY = "cannot be set while the card is resetting or suspended"
"""Meaning of EPERM on write (amdgpu_pm.c, amdgpu_hwmon_set_power_cap). Intel's drivers wait for the
reset instead.
"""
_MICROWATTS = 1_000_000
_write_cap = partial(write_text, forbidden=BUSY)


class DrmDriver:
    """One vendor's cards. Safe to call from one thread per card, and another for discovery.

    This class tracks which cards are present, lost or suspended, and writes their power limits. The
    `Vendor` knows which files hold the values. A card keeps its index until `release`.
    """

    def __init__(
        self,
        vendor: Vendor,
        *,
        sysfs: Path = Path("/sys"),
        procfs: Path = Path("/proc"),
        read: ReadFile = read_text,
        write: WriteFile = _write_cap,
    ) -> None:
        self.name = vendor.name
        self._vendor = vendor
        self._sysfs = sysfs
        self._procfs = procfs
        self._read = read
        self._write = write
        self._lock = threading.Lock()
        self._known: dict[str, GpuIdentity] = {}
        """By PCI address, including lost cards."""
        self._indexes: dict[str, int] = {}
        """By PCI address, including lost and unidentified cards."""
        self._cards: dict[str, Card] = {}
        """Present cards by UUID."""
        self._runtime_ids: dict[str, tuple[str, ...]] = {}
        self._caps: dict[str, Cap] = {}
        """The last limit of each card, which a suspended card keeps."""

    def discover(self) -> GpuInventory:
        """List the cards.

        Raises:
            DriverUnavailable: the machine has none of this vendor.
        """
        listed = list_cards(self._sysfs, self._read)
        if isinstance(listed, Unreadable):
            raise DriverUnavailable(f"no graphics cards: {listed.reason}", is_absent=True)
        cards = {
            card.address: card
            for card in listed
            if card.driver in self._vendor.drivers and not self._vendor.is_integrated(card)
        }
        with self._lock:
            # A card keeps its index, and is reported as lost if it vanishes or cannot be
            # identified.
            lost = {
                address: _gone(gpu) for address, gpu in self._known.items() if address not in cards
            }
            for address, card in list(cards.items()):
                index = self._indexes.setdefault(address, len(self._indexes))
                try:
                    self._known[address] = self._vendor.identify(card, index)
                except DeviceFault as fault:
                    lost[address] = str(fault)
                    del cards[address]
            if not self._indexes:
                names = " or ".join(sorted(self._vendor.drivers))
                reason = f"no card under {self._sysfs}/class/drm has the kernel driver {names}"
                if any(card.driver in self._vendor.drivers for card in listed):
                    reason = f"{names} drives only integrated graphics, which is not monitored"
                raise DriverUnavailable(reason, is_absent=True)
            self._cards = {self._known[address].uuid: card for address, card in cards.items()}
            return GpuInventory(
                driver=self.name,
                driver_version=self._version(next(iter(cards.values()), None)),
                gpus=tuple(gpu for address, gpu in self._known.items() if address in cards),
                lost=tuple(
                    Absence(what=f"gpu:{index}", reason=lost.get(address, f"{address} is gone"))
                    for address, index in self._indexes.items()
                    if address not in cards
                ),
                found_count=len(self._indexes),
            )

    def read(self, gpu: GpuIdentity) -> GpuReading:
        """Read one card. Unavailable values are listed in `absent`.

        Raises:
            DeviceFault: the card is gone, or answers nothing.
        """
        card = self._card(gpu)
        if is_asleep(card, self._read):
            return self._read_suspended(card, gpu)
        reading = self._vendor.read(card, gpu)
        self._card(gpu)  # discard a partial reading if the card disappeared
        if is_asleep(card, self._read):  # its sensors failed because it suspended meanwhile
            return self._read_suspended(card, gpu)
        require_answer(reading, had_sensor_values=False)
        self._runtime_ids[gpu.uuid] = reading.runtime_ids
        # amdgpu lists only compute processes, so a desktop's memory has no owner.
        if gpu.vendor == "amd" and _drives_display(card, self._read):
            return replace(reading, are_memory_owners_hidden=True)
        return reading

    def _read_suspended(self, card: Card, gpu: GpuIdentity) -> GpuReading:
        """Read only what the kernel knows without the card, which is enough to give it a job."""
        return GpuReading(
            identity=gpu,
            is_suspended=True,
            runtime_ids=self._runtime_ids.get(gpu.uuid, ()),
            memory_total_bytes=SysfsFieldReader(self._read).count(
                "memory_total_bytes", f"{card.device}/mem_info_vram_total"
            ),
            absent=(Absence(what=EVERYTHING, reason=ASLEEP, is_passing=True),),
        )

    def read_detail(self, gpu: GpuIdentity, *, has_instances: bool = True) -> GpuDetail:
        """Read PCIe errors and partitions, the only details that sysfs exposes.

        Raises:
            DeviceFault: the card is gone.
        """
        card = self._card(gpu)
        reason = f"not exposed in sysfs by {card.driver}"
        absent = [Absence(what=what, reason=reason) for what in ("activity", "links")]
        instances = self._vendor.read_instances(card) if has_instances else None
        if isinstance(instances, Absence):
            absent.append(instances)
            instances = None
        return GpuDetail(
            uuid=gpu.uuid,
            pcie_errors=read_errors(Path(card.device)),
            instances=instances,
            absent=tuple(absent),
        )

    def read_power_limit(self, gpu: GpuIdentity) -> EnforcedLimit:
        """Read the card's power limit and draw.

        Raises:
            DeviceFault: the card is gone or reports no limit.
        """
        card = self._card(gpu)
        is_suspended = is_asleep(card, self._read)
        cap = self._caps.get(gpu.uuid) if is_suspended else self._cap(gpu, card)
        watts = None if cap is None else round_up(cap.watts)
        return EnforcedLimit(
            device=gpu.uuid,
            enforced_watts=watts,
            requested_watts=watts,
            draw_watts=None if is_suspended else round_up(self._vendor.read_draw(card)),
        )

    def set_power_limit(self, gpu: GpuIdentity, watts: int) -> None:
        """Write a power limit and verify it by reading it back.

        Raises:
            PowerLimitRefused: the card kept its old limit.
            DeviceFault: the card is gone.
        """
        cap = self._cap(gpu, self._card(gpu))
        low = cap.minimum_watts or 0.0
        high = cap.maximum_watts
        # Callers round a maximum such as 187.5 W up, which then means that maximum.
        target = high if high is not None and 0 < watts - high < 1 else watts
        if target < max(low, 1.0) or (high is not None and target > high):
            upper = "its maximum" if high is None else f"{high:g} W"
            raise PowerLimitRefused(
                f"{gpu.uuid} cannot be set to {watts} W: the limit must be between {low:g} W and "
                f"{upper}"
            )
        failure = self._write(cap.path, f"{round(target * _MICROWATTS)}\n")
        self._card(gpu)
        if failure is not None:
            raise PowerLimitRefused(failure.reason)
        after = self._cap(gpu, self._card(gpu)).watts
        # amdgpu keeps whole watts.
        if after not in (target, int(target)):
            read_back = "nothing" if after is None else f"{after:g} W"
            raise PowerLimitRefused(f"{cap.path}: wrote {watts} W but read back {read_back}")

    def wait_events(self, timeout_seconds: float) -> tuple[GpuEvent, ...]:
        """Always raise `DriverUnavailable`: these cards report events in the kernel log."""
        reason = f"{self.name} reports events only in the kernel log"
        raise DriverUnavailable(reason, is_absent=True)

    def release(self) -> None:
        """Forget all cards, so that a deliberately removed card is not reported as lost."""
        with self._lock:
            self._known = {}
            self._cards = {}
            self._indexes = {}

    def _card(self, gpu: GpuIdentity) -> Card:
        """Return the card after checking that it is present.

        Raises:
            DeviceFault: the card is gone.
            DriverUnavailable: no discovery has run since startup or `release`.
        """
        if not self._known:
            raise DriverUnavailable("the cards have not been discovered yet")
        card = self._cards.get(gpu.uuid)
        if card is None or isinstance(self._read(f"{card.device}/uevent"), Unreadable):
            raise DeviceFault(f"{gpu.uuid}: {_gone(gpu)}", is_lost=True)
        return card

    def _cap(self, gpu: GpuIdentity, card: Card) -> Cap:
        cap = self._vendor.read_cap(card)
        if isinstance(cap, Absence):
            raise DeviceFault(f"{gpu.uuid} has no power limit: {cap.reason}")
        self._caps[gpu.uuid] = cap
        return cap

    def _version(self, card: Card | None) -> str | None:
        """Return the module version, or else the kernel release."""
        module = "" if card is None else f"{self._sysfs}/module/{card.driver}/version"
        for path in (module, f"{self._procfs}/sys/kernel/osrelease"):
            text = self._read(path) if path else ""
            if not isinstance(text, Unreadable) and text.strip():
                return text.strip()
        return None


def _drives_display(card: Card, read: ReadFile) -> bool:
    """Whether a connector is in use. Unlike `status`, `enabled` never probes the monitor."""
    names = list_folder(card.card)
    connectors = (
        [] if isinstance(names, Unreadable) else [name for name in names if name.startswith("card")]
    )
    return any(read(f"{card.card}/{name}/enabled") == "enabled\n" for name in connectors)


def _gone(gpu: GpuIdentity) -> str:
    return f"the card at {gpu.pci_bus_id} no longer has a driver: unbound, reset or off the bus"
