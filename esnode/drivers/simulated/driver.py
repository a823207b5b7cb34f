"""`GpuDriver` for the simulated machine, with extra methods for jobs to apply load."""

import random
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from msgspec import UNSET

from cluster.base.structs import replace
from esnode.drivers.base import DeviceFault, DriverUnavailable, PowerLimitRefused
from esnode.drivers.clocks import ClockLimitRefused
from esnode.drivers.simulated.changes import XID_FELL_OFF_BUS, as_of, boot_id, check_limit, find_gpu
from esnode.drivers.simulated.clocks import Clocks
from esnode.drivers.simulated.detail import read_detail
from esnode.drivers.simulated.machine import (
    HANG,
    METER_LOST,
    MISSING,
    SUPPLY_FAILED,
    ChangeRefused,
    ClockLimitSet,
    Event,
    Gpu,
    LimitSet,
    Load,
    LoadSet,
    Machine,
    Xid,
)
from esnode.drivers.simulated.parts import PARTS, canonical_spec, parse_spec
from esnode.drivers.simulated.physics import (
    advance_gpu,
    chassis_power_watts,
    operate,
    performance_ratio,
)
from esnode.drivers.simulated.readout import identify, read_limit, read_out
from esnode.drivers.simulated.sensors import IDEAL, GpuSensors, Sensors, SimulatedMeter
from esnode.drivers.simulated.store import NoMachine, Store, StoreFailed
from esnode.model.readings.events import RECOVERY_ACTION, XID, GpuEvent
from esnode.model.readings.gpu import GpuIdentity, GpuInventory, GpuReading
from esnode.model.readings.gpu_detail import GpuDetail
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import EnforcedLimit
from esnode.model.readings.power import SupplyReading

EVENTS_POLL_SECONDS = 0.5

HANG_POLL_SECONDS = 0.05
"""How often a hung call checks whether the fault was cleared."""

DRIVER_VERSION = "590.48.01"
LIBRARY_VERSION = "12.590.48.01"
CUDA_VERSION = "13.1"
"""Versions from the capture on which the models are based."""


class EventDetector:
    """Emits each event once, starting from the first poll."""

    def __init__(self) -> None:
        self._machine: Machine | None = None

    def take(self, machine: Machine) -> tuple[GpuEvent, ...]:
        """Return the events since the previous call."""
        before = self._machine
        self._machine = machine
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
    """Yield the events that a real driver would report between two states of a GPU."""
    uuid = after.uuid
    if (before.is_lost and not after.is_lost) or (before.xids and not after.xids):
        yield GpuEvent(gpu=uuid, kind=RECOVERY_ACTION, code=0)
    # Only the latest Xids are kept, so find the longest overlap of the two lists.
    overlap_count = next(
        count
        for count in range(min(len(before.xids), len(after.xids)), -1, -1)
        if before.xids[len(before.xids) - count :] == after.xids[:count]
    )
    codes = [xid.code for xid in after.xids[overlap_count:]]
    if after.is_lost and not before.is_lost and XID_FELL_OFF_BUS not in codes:
        codes.append(XID_FELL_OFF_BUS)
    for code in codes:
        yield GpuEvent(gpu=uuid, kind=XID, code=code)
    if after.ecc_corrected_volatile_total > before.ecc_corrected_volatile_total:
        yield GpuEvent(gpu=uuid, kind="ecc_single_bit")
    if after.ecc_uncorrected_volatile_total > before.ecc_uncorrected_volatile_total:
        yield GpuEvent(gpu=uuid, kind="ecc_double_bit")


def read_process_name(pid: int) -> str | None:
    """The short name of a process, or ``None`` when it is gone."""
    try:
        return Path(f"/proc/{pid}/comm").read_text(encoding="utf-8", errors="replace").strip()
    except OSError:
        return None


class SimulatedGpus:
    """The GPUs of one simulated machine. Safe to use from one thread per GPU.

    The machine lives in a file (`Store`), so that the agent, jobs and commands share it. Each read
    advances the stored state to the present, and each change is appended to its history. `set_load`
    and the methods after it are for the simulation, and are no part of `GpuDriver`.

    Raises:
        UnknownSpec: `spec` is not a machine that can be built.
    """

    name = "simulated"

    def __init__(
        self,
        path: Path,
        spec: str,
        *,
        clocks: Clocks | None = None,
        process_name: Callable[[int], str | None] = read_process_name,
        sleep: Callable[[float], None] = time.sleep,
        sensors: Sensors = IDEAL,
    ) -> None:
        self._sensors, self._rng = sensors, random.Random(str(path))
        self._meter = SimulatedMeter(sensors, self._rng)
        self._gpu_sensors: dict[str, GpuSensors] = {}
        self._spec = canonical_spec(spec)
        self._store = Store(path, clocks=clocks)
        self._process_name = process_name
        self._sleep = sleep
        self._identities: dict[str, GpuIdentity] = {}
        self._reports = EventDetector()

    @property
    def repairs(self) -> tuple[str, ...]:
        """Descriptions of repairs made to the machine's files."""
        return self._store.repairs

    @property
    def has_meter(self) -> bool:
        """Whether anything measures the whole machine. A workstation has no BMC."""
        return not all(model.is_workstation_card for model in parse_spec(self._spec))

    def discover(self) -> GpuInventory:
        """List the GPUs, building the machine at the first call if its file is absent.

        Raises:
            DriverUnavailable: the file cannot be used, or holds another machine.
        """
        if not self._identities:
            self._open()
        machine = self._now()
        self._identities = {gpu.uuid: identify(machine, gpu) for gpu in machine.gpus}
        answering = tuple(gpu for gpu in machine.gpus if not gpu.is_lost)
        counted = [gpu for gpu in machine.gpus if MISSING not in gpu.faults]
        lost = tuple(
            Absence(what=f"gpu:{gpu.index}", reason=_why_lost(gpu))
            for gpu in counted
            if gpu.is_lost
        )
        return GpuInventory(
            driver=self.name,
            driver_version=DRIVER_VERSION,
            library_version=LIBRARY_VERSION,
            cuda_version=CUDA_VERSION,
            gpus=tuple(self._identities[gpu.uuid] for gpu in answering),
            lost=lost,
            absent=tuple(
                Absence(what="simulated hardware", reason=repair) for repair in self.repairs
            ),
            found_count=len(counted),
        )

    def read(self, gpu: GpuIdentity) -> GpuReading:
        """Read one GPU. Blocks while the GPU has the fault ``hang``.

        Raises:
            DeviceFault: the GPU is lost, or not one of this machine.
            DriverUnavailable: the machine's file cannot be used.
        """
        state, machine = self._answering(gpu)
        return read_out(
            state,
            gpu,
            inlet_celsius=machine.inlet_celsius,
            read_process_name=self._process_name,
        )

    def read_detail(self, gpu: GpuIdentity, *, has_instances: bool = True) -> GpuDetail:
        """Read a GPU's detailed metrics. Blocks as `read` does.

        Raises:
            DeviceFault: the GPU is lost, or not one of this machine.
            DriverUnavailable: the machine's file cannot be used.
        """
        state, machine = self._answering(gpu)
        if PARTS[state.part].module_watts:  # the module's other GPU counts too
            machine = self._now()
        return read_detail(state, machine, has_instances=has_instances)

    def read_power_limit(self, gpu: GpuIdentity) -> EnforcedLimit:
        """Read the limits of one GPU and its draw, and nothing else. Blocks as `read` does.

        Raises:
            DeviceFault: the GPU is lost, or not one of this machine.
            DriverUnavailable: the machine's file cannot be used.
        """
        state, machine = self._answering(gpu)
        limit = read_limit(state, inlet_celsius=machine.inlet_celsius)
        if self._sensors == IDEAL or limit.draw_watts is None:
            return limit
        if (sensors := self._gpu_sensors.get(gpu.uuid)) is None:
            sensors = self._gpu_sensors[gpu.uuid] = GpuSensors(self._sensors, self._rng)
        return replace(
            limit,
            draw_watts=round(
                sensors.draw_watts(limit.draw_watts, self._store.clocks.now_seconds())
            ),
            is_held_back=sensors.is_throttled(is_throttled=bool(limit.is_held_back)),
        )

    def set_power_limit(self, gpu: GpuIdentity, watts: int) -> None:
        """Request a limit, which takes effect after the model's settle time.

        Raises:
            PowerLimitRefused: the limit was rejected or could not be saved.
            DeviceFault: the GPU is lost or unknown, or its file is unreadable.
        """
        try:
            self._answering(gpu)
        except DriverUnavailable as error:
            raise DeviceFault(str(error)) from None

        def plan(machine: Machine) -> Sequence[Event]:
            state = find_gpu(machine, gpu.uuid)
            check_limit(state, watts)
            if state.limit_requested_watts == watts:
                return ()
            return (LimitSet(gpu=gpu.uuid, watts=watts),)

        try:
            self._store.change(plan, cause=f"power limit {watts} W")
        except (ChangeRefused, StoreFailed) as error:
            raise PowerLimitRefused(str(error)) from None

    def set_clock_limit(self, gpu: GpuIdentity, megahertz: int | None) -> None:
        """Cap the SM clock; None removes the cap."""
        if self._answering(gpu)[0].clock_limit_megahertz == (megahertz or UNSET):
            return
        event = ClockLimitSet(gpu=gpu.uuid, megahertz=megahertz)
        try:
            self._store.change(lambda _: (event,), cause="clock limit")
        except (ChangeRefused, StoreFailed) as error:
            raise ClockLimitRefused(str(error)) from None

    def wait_events(self, timeout_seconds: float) -> tuple[GpuEvent, ...]:
        """Wait for injected faults and recoveries.

        Raises:
            DriverUnavailable: the machine's file cannot be used.
        """
        waited_seconds = 0.0
        while True:
            try:
                events = self._reports.take(self._store.read())
            except StoreFailed as error:
                raise DriverUnavailable(str(error)) from None
            if events or waited_seconds >= timeout_seconds:
                return events
            self._sleep(EVENTS_POLL_SECONDS)
            waited_seconds += EVENTS_POLL_SECONDS

    def release(self) -> None:
        """Forget the devices. No files stay open between calls."""
        self._identities = {}

    def set_load(
        self,
        gpu_uuid: str,
        ratio: float,
        kind: str = "compute",
        *,
        owner_pid: int | None = None,
        memory_bytes: int | None = None,
        sharers: tuple[tuple[int, int], ...] = (),
    ) -> None:
        """Replace a GPU's load; a ratio of 0 removes it.

        Raises:
            ChangeRefused: no such GPU, or no such load.
            DriverUnavailable: the machine's file cannot be used.
        """
        load = Load(
            ratio=ratio,
            kind=kind,
            owner_pid=owner_pid,
            memory_bytes=memory_bytes,
            sharers=sharers or UNSET,
        )

        def plan(machine: Machine) -> Sequence[Event]:
            if find_gpu(machine, gpu_uuid).load == load:
                return ()
            return (LoadSet(gpu=gpu_uuid, load=load),)

        try:
            self._store.change(plan, cause=f"load {ratio:g} {kind}")
        except StoreFailed as error:
            raise DriverUnavailable(str(error)) from None

    def load(self, gpu_uuid: str) -> Load:
        """Return a GPU's current load.

        Raises:
            ChangeRefused: no such GPU.
            DriverUnavailable: the machine's file cannot be used.
        """
        return find_gpu(self._now(), gpu_uuid).load

    def performance_ratio(self, gpu_uuid: str) -> float | None:
        """Return throughput relative to unthrottled; None if idle.

        Raises:
            ChangeRefused: no such GPU.
            DriverUnavailable: the machine's file cannot be used.
        """
        machine = self._now()
        gpu = find_gpu(machine, gpu_uuid)
        return performance_ratio(gpu, operate(gpu, machine.inlet_celsius))

    def xids(self, gpu_uuid: str) -> tuple[Xid, ...]:
        """Return a GPU's recent Xid errors, oldest first.

        Raises:
            ChangeRefused: no such GPU.
            DriverUnavailable: the machine's file cannot be used.
        """
        return find_gpu(self._now(), gpu_uuid).xids

    def chassis_power_watts(self) -> float:
        """Return what the machine's meter shows. It averages the draw that earlier calls saw.

        Raises:
            DriverUnavailable: the machine's file cannot be used.
        """
        machine = self._now()
        if any(METER_LOST in gpu.faults for gpu in machine.gpus):
            raise DriverUnavailable("the chassis meter does not answer (simulated fault)")
        for gpu in machine.gpus:
            if gpu.stuck_meter_watts is not UNSET:
                return gpu.stuck_meter_watts
        return self._meter.read(chassis_power_watts(machine), machine.at_seconds)

    def supply(self) -> SupplyReading:
        """Return the sensor of the supply that can fail. Raises `DriverUnavailable`."""
        is_ok = not any(SUPPLY_FAILED in gpu.faults for gpu in self._now().gpus)
        state = "Presence detected" if is_ok else "Presence detected, Failure detected"
        return SupplyReading(sensor="PS2 Status", is_ok=is_ok, state=state)

    def boot_id(self) -> str:
        """Return the simulated machine's boot ID.

        Raises:
            DriverUnavailable: the machine's file cannot be used.
        """
        return boot_id(self._now())

    def _open(self) -> None:
        try:
            self._store.create(self._spec)
        except StoreFailed as error:
            raise DriverUnavailable(str(error)) from None

    def _now(self) -> Machine:
        """Return the current state, creating the machine if needed."""
        try:
            return self._store.read_now()
        except NoMachine:
            self._open()
            return self._now()
        except StoreFailed as error:
            raise DriverUnavailable(str(error)) from None

    def _answering(self, identity: GpuIdentity) -> tuple[Gpu, Machine]:
        """Wait out a ``hang`` fault, then return the GPU and its machine."""
        while True:
            gpu, machine = self._advance_gpu(identity.uuid)
            if gpu.is_lost:
                raise DeviceFault(_why_lost(gpu), is_lost=True)
            if HANG not in gpu.faults:
                return gpu, machine
            self._sleep(HANG_POLL_SECONDS)

    def _advance_gpu(self, uuid: str) -> tuple[Gpu, Machine]:
        """Advance only this GPU to now, so that reading all GPUs takes linear time."""
        clocks = self._store.clocks
        host_boot_id = clocks.host_boot_id()
        try:
            machine = self._store.read()
        except StoreFailed as error:
            raise DriverUnavailable(str(error)) from None
        if machine.host_boot_id != host_boot_id:
            machine = as_of(machine, 0.0, host_boot_id)
        try:
            gpu = find_gpu(machine, uuid)
        except ChangeRefused as error:
            raise DeviceFault(str(error), is_lost=True) from None
        now = clocks.now_seconds()
        return advance_gpu(gpu, machine.inlet_celsius, machine.at_seconds, now), machine


def _why_lost(gpu: Gpu) -> str:
    if gpu.is_shut_down:
        return f"GPU {gpu.index} shut down by heat (simulated): reboot the simulated machine"
    return f"GPU {gpu.index} has fallen off the bus (simulated fault)"
