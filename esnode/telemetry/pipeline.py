"""Turn raw readings into node snapshots and state changes.

The pipeline does no I/O, logging or clock reads. `esnode.agent.node` drives it in real time, and
simulations in virtual time.

A `Reading` holds the latest sample of every collector. A `Snapshot` adds what is derived from
successive readings: rates, energy totals, node power and health flags. A *tick* turns one reading
into one snapshot.
"""

from dataclasses import field

from cluster.base.structs import dataclass, replace
from esnode.model.readings.expected_gpus import GpuExpectations
from esnode.model.readings.ignoring.drained_gpus import drained_faults
from esnode.model.readings.ignoring.entries import IgnoredConditions
from esnode.model.readings.power import IpmiReading
from esnode.model.readings.sample import Reading, SourceStatus
from esnode.model.readings.snapshot import DegradationFlag, HealthState, Snapshot
from esnode.telemetry.degradation import Thresholds, diagnose
from esnode.telemetry.derive.allocations import derive_gpu_jobs
from esnode.telemetry.derive.app import AppDeriver
from esnode.telemetry.derive.clock import ClockDeriver
from esnode.telemetry.derive.gpu import GpuDeriver, estimated_draw_watts, total_draw_watts
from esnode.telemetry.derive.host import HostDeriver
from esnode.telemetry.derive.power import EnergyPrice, PowerDeriver
from esnode.telemetry.derive.work import CgroupDeriver
from esnode.telemetry.fabric_start import FabricStartTracker
from esnode.telemetry.gpu_problems import with_pending_recovery
from esnode.telemetry.lasting_flags import LastingFlags
from esnode.telemetry.missing_gpus import MissingGpuTracker, absent_gpus, gpu_listing

PERSISTENCE_OFF = (
    "whenever no process has this GPU open, the driver forgets its power limit and must "
    "reinitialize it, which takes seconds. A power budget turns the mode on; without one, run "
    "`nvidia-smi -pm 1` as root at every boot"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class PipelineSettings:
    """Pipeline settings that can be reloaded at runtime."""

    thresholds: Thresholds = field(default_factory=Thresholds)
    price: EnergyPrice = field(default_factory=EnergyPrice)
    envelope_watts: float | None = None
    """The node is flagged while its draw exceeds this; None disables the check."""
    meter_efficiency: float = 1.0
    """Efficiency of the conversion between the inlet and the node's meter."""
    work_count: int = 20
    """Number of top cgroups and processes to report."""
    tags: tuple[tuple[str, str], ...] = ()
    ignore_conditions: tuple[str, ...] = ()
    gpu_visible_devices: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class TelemetryChange:
    """A state transition in this tick, for the caller to log."""

    subject: str
    """``source`` or ``flag`` and its name."""
    before: str
    after: str
    detail: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PipelineResult:
    """The snapshot and state transitions produced by one tick."""

    snapshot: Snapshot
    changes: tuple[TelemetryChange, ...] = ()


class TelemetryPipeline:
    """Derives snapshots from readings. One instance per node; not thread-safe.

    Each deriver keeps the previous samples and running totals of one area. `tick` calls them in
    order, because node power needs the CPU and GPU figures, and token efficiency and cgroup energy
    need node power. It also reports what has changed since the previous tick.
    """

    def __init__(self, settings: PipelineSettings) -> None:
        self.settings = settings
        self._host = HostDeriver()
        self._power = PowerDeriver()
        self._gpu = GpuDeriver()
        self._app = AppDeriver()
        self._clock = ClockDeriver()
        self._work = CgroupDeriver()
        self._lasting = LastingFlags()
        self._fabric_start = FabricStartTracker()
        self._missing_gpus = MissingGpuTracker()
        self._sequence = 0
        self._source_states: dict[str, SourceStatus] = {}
        self._flags: dict[tuple[str, str], DegradationFlag] = {}
        self._persistence: dict[str, bool] = {}

    def tick(
        self, reading: Reading, *, now: float, out_of_service: frozenset[str] = frozenset()
    ) -> PipelineResult:
        """Process one reading. `now` is monotonic time.

        `out_of_service` has the UUIDs of the drained GPUs that nothing holds.
        """
        snapshot = self._derive(reading, out_of_service, now=now)
        return PipelineResult(
            snapshot=snapshot,
            changes=(
                *self._source_changes(reading),
                *self._flag_changes(snapshot),
                *self._persistence_changes(snapshot),
            ),
        )

    def _derive(self, reading: Reading, out_of_service: frozenset[str], *, now: float) -> Snapshot:
        self._sequence += 1
        settings = self.settings
        cpu, cpu_usage = self._host.derive_cpu(reading, now=now)
        rates = self._host.derive_rates(reading, now=now)
        gpus = self._gpu.derive(reading, now=now)
        power = self._power.derive(
            reading,
            cpu_utilization_ratio=cpu_usage.utilization_ratio,
            gpu_watts=total_draw_watts(reading, gpus, now=now),
            price=settings.price,
            envelope_watts=settings.envelope_watts,
            now=now,
            meter_efficiency=settings.meter_efficiency,
            estimated_gpu_watts=estimated_draw_watts(reading, gpus, now=now),
        )
        app = self._app.derive(
            reading,
            node_energy_joules_total=power.node_energy_joules_total,
            price=settings.price,
            now=now,
        )
        units = reading.units.fresh(now) if reading.units else None
        faults = with_pending_recovery(reading.faults, gpus)
        inventory = reading.gpu.fresh(now) if reading.gpu else None
        expectations = reading.gpu_expectations or GpuExpectations()
        absent = absent_gpus(expectations, gpu_listing(reading.sources), inventory, gpus)
        missing = self._missing_gpus.update(absent, inventory, settings.gpu_visible_devices, now)
        indices = [(gpu.uuid, gpu.index) for gpu in gpus if gpu.index is not None]
        indices += [(gpu.expected.uuid, gpu.expected.index) for gpu in absent if gpu.expected]
        ignored = IgnoredConditions(
            entries=settings.ignore_conditions,
            gpu_indices=tuple(indices),
            drained_faults=drained_faults(
                out_of_service, (gpu.reading for gpu in gpus if gpu.reading), faults
            ),
        )
        health = diagnose(rates, gpus, settings.thresholds, faults, ignored=ignored)
        return Snapshot(
            taken_at_seconds=now,
            sequence=self._sequence,
            sources=reading.sources,
            disabled=reading.disabled,
            cpu=cpu,
            cpu_usage=cpu_usage,
            memory=reading.memory.fresh(now) if reading.memory else None,
            disk=reading.disk.fresh(now) if reading.disk else None,
            filesystems=tuple(
                value
                for _, sample in sorted(reading.filesystems.items())
                if (value := sample.fresh(now)) is not None
            ),
            network=reading.network.fresh(now) if reading.network else None,
            rates=rates,
            numa=reading.numa.fresh(now) if reading.numa else None,
            power_reading=reading.power.fresh(now) if reading.power else None,
            ipmi=_bmc_reading(reading, now),
            power=power,
            hardware=reading.hardware.fresh(now) if reading.hardware else None,
            rdma=reading.rdma.fresh(now) if reading.rdma else None,
            system=reading.system.fresh(now) if reading.system else None,
            network_detail=reading.network_detail.fresh(now) if reading.network_detail else None,
            units=units,
            textfile=reading.textfile.fresh(now) if reading.textfile else None,
            clock_reading=reading.clock.fresh(now) if reading.clock else None,
            clock=self._clock.derive(reading.clock, now=now),
            work=self._work.derive(reading, power, count_max=settings.work_count, now=now),
            gpu_jobs=derive_gpu_jobs(reading, gpus, now=now),
            gpu_inventory=inventory,
            gpus=gpus,
            missing_gpus=missing,
            faults=faults,
            app=app,
            health=_without_ignored(self._lasting.update(health, now), ignored),
            tags=settings.tags,
            ignored=ignored,
            fabric_manager_start=self._fabric_start.update(units, now),
        )

    def _source_changes(self, reading: Reading) -> list[TelemetryChange]:
        changes = []
        for status in reading.sources:
            before = self._source_states.get(status.name)
            previous_state = before.state if before else "pending"
            if status.state != previous_state:
                changes.append(
                    TelemetryChange(
                        subject=f"source {status.name}",
                        before=previous_state,
                        after=status.state,
                        detail=status.reason,
                    )
                )
        present = {status.name: status for status in reading.sources}
        changes += [
            TelemetryChange(subject=f"source {name}", before=status.state, after="gone")
            for name, status in self._source_states.items()
            if name not in present
        ]
        self._source_states = present
        return changes

    def _flag_changes(self, snapshot: Snapshot) -> list[TelemetryChange]:
        now_raised = {(flag.kind, flag.subject): flag for flag in snapshot.health.flags}
        if snapshot.power.is_envelope_exceeded and snapshot.power.node:
            flag = DegradationFlag(
                kind="power_envelope",
                subject="",
                detail=f"{snapshot.power.node.power_watts:.0f} W drawn, "
                f"{snapshot.power.envelope_watts:.0f} W allowed",
            )
            now_raised[flag.kind, ""] = flag
        changes = [
            TelemetryChange(
                subject=_flag_name(flag), before="clear", after="raised", detail=flag.detail
            )
            for key, flag in now_raised.items()
            if key not in self._flags
        ]
        changes += [
            TelemetryChange(subject=_flag_name(flag), before="raised", after="clear")
            for key, flag in self._flags.items()
            if key not in now_raised
        ]
        self._flags = now_raised
        return changes

    def _persistence_changes(self, snapshot: Snapshot) -> list[TelemetryChange]:
        """Return changes of GPU persistence mode, which is initially assumed to be on."""
        changes = []
        for gpu in snapshot.gpus:
            is_on = None if gpu.reading is None else gpu.reading.is_persistence_enabled
            was_on = self._persistence.get(gpu.uuid, True)
            if is_on is None or is_on == was_on:
                continue
            self._persistence[gpu.uuid] = is_on
            changes.append(
                TelemetryChange(
                    subject=f"persistence mode of {gpu.uuid}",
                    before="on" if was_on else "off",
                    after="on" if is_on else "off",
                    detail="" if is_on else PERSISTENCE_OFF,
                )
            )
        return changes


def _without_ignored(health: HealthState, ignored: IgnoredConditions) -> HealthState:
    overruled = tuple(flag for flag in health.flags if ignored.is_notice(flag.kind, flag.subject))
    flags = tuple(flag for flag in health.flags if flag not in overruled)
    score = len({flag.kind for flag in flags})
    return HealthState(flags=flags, score=score, ignored_flags=overruled)


def _flag_name(flag: DegradationFlag) -> str:
    return f"flag {flag.kind} {flag.subject}".rstrip()


def _bmc_reading(reading: Reading, now: float) -> IpmiReading | None:
    """Return the BMC's reading, with a simulated supply as on a BMC that names only faults."""
    ipmi = reading.ipmi.fresh(now) if reading.ipmi else None
    chassis = reading.chassis.fresh(now) if reading.chassis else None
    supply = chassis.supply if chassis else None
    if supply and not supply.is_ok:
        return replace(ipmi or IpmiReading(), supplies=(supply,))
    if supply and reading.ipmi is None:
        return IpmiReading(clear_supply_sensors=(supply.sensor,))
    return ipmi
