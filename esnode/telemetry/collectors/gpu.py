"""Vendor-neutral GPU collector, with device selection and a per-GPU process limit.

The driver's *inventory* lists the GPUs that it can open, and the *lost* ones that it cannot. An
`Absence` names something that could not be read, with the reason. A lost GPU is identified only by
its index, as ``gpu:3``.
"""

import os
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from cluster.base.structs import replace
from esnode.drivers.accelerators import AcceleratorScanner
from esnode.drivers.base import DeviceFault, DriverUnavailable, GpuDriver
from esnode.drivers.files import Unreadable, list_folder, read_text
from esnode.model.readings.gpu import GpuIdentity, GpuInventory, GpuProcess, GpuReading
from esnode.model.readings.host import Absence
from esnode.telemetry.collectors.base import CollectFailed, CollectUnavailable, Discovery
from esnode.telemetry.collectors.process_owners import read_process_owner, read_user
from esnode.telemetry.collectors.slurm_job_ids import SlurmJobIds
from esnode.telemetry.collectors.thermal_margins import MarginCheck
from esnode.telemetry.gpu_selection import ALL_GPUS, NO_GPUS, select_visible

PROCESS_COUNT_MAX = 10
"""Default processes listed per GPU. Each is a series, and some nodes run hundreds."""


def keep_largest(processes: Sequence[GpuProcess], count_max: int) -> tuple[GpuProcess, ...]:
    """Keep the processes that use most memory; those of unknown use come last."""
    by_size = sorted(
        processes,
        key=lambda process: (
            -1 if process.memory_used_bytes is None else process.memory_used_bytes,
            -process.pid,
        ),
        reverse=True,
    )
    return tuple(by_size[:count_max])


class GpuCollector:
    """Reads GPUs through any `GpuDriver`, with one worker per device.

    `discover` lists the GPUs and applies `visible_devices`. A GPU that the driver once listed and
    can no longer open stays a target, so that it is reported as down instead of vanishing. `read`
    discards impossible draws, and adds the owner of each process.
    """

    name = "gpu"

    def __init__(
        self,
        driver: GpuDriver,
        *,
        visible_devices: str | None = None,
        process_count_max: int = PROCESS_COUNT_MAX,
        procfs: str | os.PathLike[str] = "/proc",
        sysfs: Path | None = None,
        seen: dict[str, GpuIdentity] | None = None,
        margins: MarginCheck | None = None,
    ) -> None:
        """With `sysfs`, accelerators that the driver does not list are reported as absent.

        `seen` holds the GPUs that earlier collectors have listed, and is updated in place. So is
        `margins`, which remembers false thermal margins.
        """
        self._scanner = AcceleratorScanner(sysfs) if sysfs else None
        self._driver = driver
        self._visible_devices = visible_devices
        self._process_count_max = process_count_max
        self._procfs = Path(procfs)
        self._slurm_ids = SlurmJobIds(procfs, sysfs or "/sys")
        self._agent_owner = read_process_owner(self._procfs, os.getpid())
        self._seen = {} if seen is None else seen
        self._margins = margins or MarginCheck()
        self._monitored: tuple[GpuIdentity, ...] = ()
        self._has_discovered = threading.Event()

    def wait_for_listing(self, seconds: float) -> tuple[GpuIdentity, ...]:
        """Return the last discovered GPUs, waiting up to `seconds` for the first attempt."""
        self._has_discovered.wait(seconds)
        return self._monitored

    def discover(self) -> Discovery[GpuInventory, GpuIdentity]:
        """List the monitored GPUs; raise `CollectFailed` if the driver is unavailable."""
        try:
            discovery = self._discover()
            self._monitored = tuple(discovery.targets.values())
        finally:
            self._has_discovered.set()
        return discovery

    def _discover(self) -> Discovery[GpuInventory, GpuIdentity]:
        try:
            inventory = self._driver.discover()
        except DriverUnavailable as error:
            error_type = CollectUnavailable if error.is_absent else CollectFailed
            reasons = (*(absence.reason for absence in self._unlisted(())), str(error))
            raise error_type("; ".join(reasons)) from error
        known = (*inventory.gpus, *self._lost_identities(inventory))
        selection = select_visible(known, self._visible_devices)
        present = {gpu.uuid for gpu in inventory.gpus}
        lost = tuple(loss for loss in inventory.lost if self._is_monitored(loss))
        unmonitored = tuple(
            Absence(what=loss.what, reason=f"{loss.reason}; it is not monitored")
            for loss in inventory.lost
            if loss not in lost
        )
        return Discovery(
            part=replace(
                inventory,
                gpus=tuple(gpu for gpu in selection.gpus if gpu.uuid in present),
                hidden=tuple(gpu for gpu in inventory.gpus if gpu not in selection.gpus),
                lost=lost,
                absent=(*inventory.absent, *selection.absent, *unmonitored, *self._unlisted(known)),
                has_nvswitches=self._has_nvswitches(),
                is_nvlink_disabled=self._is_nvlink_disabled(),
            ),
            targets={gpu.uuid: gpu for gpu in selection.gpus},
        )

    def _has_nvswitches(self) -> bool:
        """Ask the driver's files, because the links do not name their peers until they are up."""
        if self._scanner is None:  # simulated GPUs, or not Linux
            return False
        switches = list_folder(f"{self._procfs}/driver/nvidia-nvswitch/devices")
        return not isinstance(switches, Unreadable) and bool(switches)

    def _is_nvlink_disabled(self) -> bool:
        if self._scanner is None:
            return False
        parameters = read_text(f"{self._procfs}/driver/nvidia/params")
        return isinstance(parameters, str) and "NvLinkDisable: 1" in parameters.splitlines()

    def _unlisted(self, gpus: tuple[GpuIdentity, ...]) -> tuple[Absence, ...]:
        """Explain the accelerators that the driver has never listed."""
        return self._scanner.unlisted((*gpus, *self._seen.values())) if self._scanner else ()

    def _is_monitored(self, loss: Absence) -> bool:
        """Whether a lost GPU is selected for monitoring.

        A GPU that was never seen has only an index, so any UUID entry counts as a match.
        """
        identity = self._seen.get(loss.what)
        if identity is not None:
            return bool(select_visible((identity,), self._visible_devices).gpus)
        text = (self._visible_devices or "").strip().lower()
        if text in ALL_GPUS or text in NO_GPUS:
            return text in ALL_GPUS
        entries = [entry.strip() for entry in text.split(",") if entry.strip()]
        index = loss.what.removeprefix("gpu:")
        return any(entry == index or not entry.isdigit() for entry in entries)

    def _lost_identities(self, inventory: GpuInventory) -> list[GpuIdentity]:
        """Return previously seen GPUs that are now lost, so they are reported as down."""
        missed = [
            identity
            for absence in inventory.lost
            if (identity := self._seen.get(absence.what)) is not None
        ]
        self._seen |= {f"gpu:{gpu.index}": gpu for gpu in inventory.gpus}
        present = {gpu.uuid for gpu in inventory.gpus}
        return [identity for identity in missed if identity.uuid not in present]

    def read(self, target: GpuIdentity) -> GpuReading:
        """Read one GPU; raise `CollectFailed` if it does not respond."""
        try:
            reading = self._driver.read(target)
        except (DeviceFault, DriverUnavailable) as error:
            raise CollectFailed(str(error)) from error
        reading = self._margins.checked(_without_impossible_draw(reading))
        if not reading.processes:
            return reading
        largest = keep_largest(reading.processes, self._process_count_max)
        with_owners = tuple(map(self._with_owner, largest))
        omitted_count = len(reading.processes) - len(with_owners)
        if not omitted_count:
            return replace(reading, processes=with_owners)
        listed = {process.pid for process in largest}
        absence = Absence(
            what="processes",
            reason=f"only the top {len(with_owners)} by memory are listed; "
            f"{omitted_count} more are omitted",
        )
        return replace(
            reading,
            processes=with_owners,
            unlisted_process_count=omitted_count,
            unlisted_processes=tuple(one for one in reading.processes if one.pid not in listed),
            absent=(*reading.absent, absence),
        )

    def _with_owner(self, process: GpuProcess) -> GpuProcess:
        owner = read_process_owner(self._procfs, process.pid)
        return replace(
            process,
            owner=None if owner == self._agent_owner else owner and self._slurm_ids.resolve(owner),
            user=read_user(self._procfs, process.pid),
        )


def _without_impossible_draw(reading: GpuReading) -> GpuReading:
    """Replace each draw that the GPU cannot have with the reason."""
    highest = reading.plausible_watts_max
    for name in ("power_average_watts", "power_instant_watts"):
        if (watts := getattr(reading, name)) is not None and not 0 <= watts <= highest:
            reason = f"the driver reports {watts:.0f} W, which is impossible for this GPU"
            if reading.power_limit_max_watts:
                reason += f" (its highest limit is {reading.power_limit_max_watts:.0f} W)"
            absent = (*reading.absent, Absence(what=name, reason=reason, is_passing=True))
            unknown: dict[str, Any] = {name: None}
            reading = replace(reading, absent=absent, **unknown)
    return reading
