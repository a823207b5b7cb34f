"""Derives GPU events from changes in the simulated machine's state."""

from collections.abc import Iterator

from esnode.drivers.simulated.changes import XID_FELL_OFF_BUS
from esnode.drivers.simulated.machine import Gpu, Machine
from esnode.readings.events import RECOVERY_ACTION, XID, GpuEvent


class EventDetector:
    """Emits each event once, starting from the first poll."""

    def __init__(self) -> None:
        self._machine: Machine | None = None

    def take(self, machine: Machine) -> tuple[GpuEvent, ...]:
        """Return the events since the previous call."""
        before, self._machine = self._machine, machine
        if before is None or machine is before:
            return ()
        last = {gpu.uuid: gpu for gpu in before.gpus}
        return tuple(
            event
            for gpu in machine.gpus
            if gpu.uuid in last and gpu is not last[gpu.uuid]
            for event in _between(last[gpu.uuid], gpu)
        )


def _between(before: Gpu, after: Gpu) -> Iterator[GpuEvent]:
    uuid = after.uuid
    if (before.is_lost and not after.is_lost) or (before.xids and not after.xids):
        yield GpuEvent(gpu=uuid, kind=RECOVERY_ACTION, code=0)
    known = next(
        count
        for count in range(min(len(before.xids), len(after.xids)), -1, -1)
        if before.xids[len(before.xids) - count :] == after.xids[:count]
    )
    codes = [xid.code for xid in after.xids[known:]]
    if after.is_lost and not before.is_lost and XID_FELL_OFF_BUS not in codes:
        codes.append(XID_FELL_OFF_BUS)
    for code in codes:
        yield GpuEvent(gpu=uuid, kind=XID, code=code)
    if after.ecc_corrected_volatile_total > before.ecc_corrected_volatile_total:
        yield GpuEvent(gpu=uuid, kind="ecc_single_bit")
    if after.ecc_uncorrected_volatile_total > before.ecc_uncorrected_volatile_total:
        yield GpuEvent(gpu=uuid, kind="ecc_double_bit")
