"""Compares the GPUs that the driver lists with those that the node should have. No I/O.

A GPU that fails while the agent runs has a source that fails. A GPU that failed before the agent
started has no source, so only this comparison shows it.
"""

from collections.abc import Iterable, Iterator, Sequence

from esnode.model.readings.expected_gpus import ExpectedGpu, GpuExpectations, MissingGpu
from esnode.model.readings.gpu import GpuIdentity, GpuInventory, sysfs_address
from esnode.model.readings.host import Absence
from esnode.model.readings.sample import UNREAD_STATES, SourceStatus
from esnode.model.readings.snapshot import GpuState
from esnode.telemetry.gpu_selection import ALL_GPUS, select_visible

GRACE_SECONDS = 30.0
"""A driver initializes one GPU after another, so this time restarts with each listed GPU."""
UNBOUND_GRACE_SECONDS = 120.0
"""Time for a GPU's kernel driver to load, which may happen well after the agent's start."""
_OFF_THE_BUS = "is no longer on the PCI bus"


def listed_gpus(inventory: GpuInventory | None) -> tuple[GpuIdentity, ...]:
    """Return the GPUs that the driver can open, including those that are not monitored."""
    return (*inventory.gpus, *inventory.hidden) if inventory else ()


def gpu_listing(sources: Iterable[SourceStatus]) -> SourceStatus | None:
    """Return the source that lists the GPUs; None if `enable_gpu` is off."""
    return next((source for source in sources if source.name == "gpu"), None)


def updated_gpus(
    expectations: GpuExpectations, listed: Sequence[GpuIdentity]
) -> tuple[ExpectedGpu, ...]:
    """Return the expected GPUs with the listed ones added, and without those that they replace.

    A new card replaces the unlisted card of its PCI address. Otherwise it replaces one that has
    left the bus, because a repair can move a card to another slot or renumber the bus.
    """
    unlisted = {gpu.uuid: gpu for gpu in expectations.gpus}
    present = []
    new_addresses = []
    for identity in listed:
        address = sysfs_address(identity.pci_bus_id) if identity.pci_bus_id else ""
        if (before := unlisted.pop(identity.uuid, None)) is None:
            new_addresses.append(address)
        present.append(
            ExpectedGpu(
                uuid=identity.uuid,
                index=identity.index,
                name=identity.name,
                address=address,
                has_sensors=bool(before and before.has_sensors),
            )
        )
    moved_count = 0
    for address in new_addresses:
        if replaced := [gpu for gpu in unlisted.values() if address and gpu.address == address]:
            del unlisted[replaced[0].uuid]
        else:
            moved_count += 1
    gone = [gpu for gpu in unlisted.values() if _kernel_driver(gpu, expectations, present) is None]
    for gpu in gone[:moved_count]:
        del unlisted[gpu.uuid]
    return (*present, *unlisted.values())


def _kernel_driver(
    gpu: ExpectedGpu, expectations: GpuExpectations, present: Iterable[ExpectedGpu]
) -> str | None:
    """Return the driver of an unlisted GPU; None unless the GPU is known to be on the bus."""
    if any(other.address == gpu.address for other in present):  # the bus was renumbered
        return None
    return (expectations.bus or {}).get(gpu.address)


def absent_gpus(
    expectations: GpuExpectations,
    listing: SourceStatus | None,
    inventory: GpuInventory | None,
    gpus: Sequence[GpuState],
) -> list[MissingGpu]:
    """Return each GPU that the agent cannot read, even if that is intended or may still pass.

    A GPU in `gpus` is left out, because its own source reports a failure.
    """
    if listing is None or listing.state == "pending":
        return []
    listed = listed_gpus(inventory)
    uuids = {gpu.uuid for gpu in listed}
    losses = [
        loss
        for loss in (inventory.lost if inventory else ())
        if not any(loss.what == f"gpu:{gpu.index}" and gpu.uuid not in uuids for gpu in gpus)
    ]
    expected = updated_gpus(expectations, listed)
    present = [gpu for gpu in expected if gpu.uuid in uuids]
    uuids.update(gpu.uuid for gpu in gpus)
    absent = []
    for gpu in expected:
        if gpu.uuid not in uuids:
            driver = _kernel_driver(gpu, expectations, present)
            is_off_bus = driver is None and expectations.bus is not None and bool(gpu.address)
            reason = _OFF_THE_BUS if is_off_bus else _why_unlisted(driver)
            absent.append(MissingGpu(expected=gpu, reason=reason, kernel_driver=driver))
    if listing.state != "unavailable" and (inventory is None or listing.state in UNREAD_STATES):
        # A driver that does not answer says nothing about its GPUs, but the kernel still does.
        return [gpu for gpu in absent if gpu.reason == _OFF_THE_BUS]
    return _with_losses(absent, losses)


def _why_unlisted(kernel_driver: str | None) -> str:
    if kernel_driver is None:
        return "is not listed by the driver"
    if not kernel_driver:
        return "has no kernel driver"
    return f"is bound to {kernel_driver}, but is not listed"


def _with_losses(absent: list[MissingGpu], losses: Iterable[Absence]) -> list[MissingGpu]:
    """Identify the GPUs that the driver counts but cannot open. It knows only their indices."""
    lost = []
    for loss in losses:
        candidates = [
            (gpu.reason == _OFF_THE_BUS, loss.what != f"gpu:{gpu.expected.index}", position)
            for position, gpu in enumerate(absent)
            if gpu.expected and not _is_passed_through(gpu)
        ]
        expected = absent.pop(min(candidates)[-1]).expected if candidates else None
        reason = f"cannot be opened ({loss.reason})"
        lost.append(MissingGpu(expected=expected, reason=reason, lost_name=loss.what))
    return [*absent, *lost]


def _is_passed_through(gpu: MissingGpu) -> bool:
    """Whether the GPU is given to a virtual machine. Grace has its own variant of vfio-pci."""
    driver = gpu.kernel_driver or ""
    return "vfio" in driver or driver in ("pci-stub", "pciback")


def _is_hidden(
    gpu: MissingGpu, visible_devices: str | None, inventory: GpuInventory | None
) -> bool:
    """Whether `gpu_visible_devices` excludes the GPU."""
    if expected := gpu.expected:
        identity = GpuIdentity(uuid=expected.uuid, index=expected.index, name="", vendor="")
        return not select_visible((identity,), visible_devices).gpus
    # An unidentified GPU can only be meant by an entry that matches no other GPU.
    is_selective = (visible_devices or "").strip().lower() not in ALL_GPUS
    return is_selective and not select_visible(listed_gpus(inventory), visible_devices).absent


class MissingGpuTracker:
    """Reports a GPU as missing once a driver that is starting can no longer explain its absence."""

    def __init__(self) -> None:
        self._since_seconds: dict[str, float] = {}
        self._confirmed: set[str] = set()
        self._listed_count = 0

    def update(
        self,
        absent: Iterable[MissingGpu],
        inventory: GpuInventory | None,
        visible_devices: str | None,
        now: float,
    ) -> tuple[MissingGpu, ...]:
        """Return the missing ones among the result of `absent_gpus`."""
        unintended = [
            gpu
            for gpu in absent
            if not _is_passed_through(gpu) and not _is_hidden(gpu, visible_devices, inventory)
        ]
        listed_count = len(listed_gpus(inventory))
        since = {} if listed_count > self._listed_count else self._since_seconds
        self._listed_count = listed_count
        self._since_seconds = {gpu.subject: since.get(gpu.subject, now) for gpu in unintended}
        missing = tuple(self._lasting(unintended, now))
        self._confirmed = {gpu.subject for gpu in missing}
        return missing

    def _lasting(self, gpus: Iterable[MissingGpu], now: float) -> Iterator[MissingGpu]:
        for gpu in gpus:
            grace_seconds = UNBOUND_GRACE_SECONDS if gpu.kernel_driver == "" else GRACE_SECONDS
            was_missing = gpu.subject in self._confirmed or bool(
                gpu.expected and gpu.expected.is_missing
            )
            if was_missing or now - self._since_seconds[gpu.subject] >= grace_seconds:
                yield gpu
