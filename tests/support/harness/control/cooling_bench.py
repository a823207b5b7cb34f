"""Thermal control on one simulated machine in virtual time, with the agent's real components.

The guardrails, audit log, power setter and cooling controller are real; only the jobs are fakes.
Their threads are real too, so the bench advances the clock a second at a time, and waits for all
components after each step.
"""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

import trio
from trio.testing import (
    MockClock,
    active_thread_count,
    wait_all_tasks_blocked,
    wait_all_threads_completed,
)

from esnode.control.audit import AuditEntry, read_entries
from esnode.control.cooling.controller import CoolingController
from esnode.control.cooling.limits import ThermalLimits
from esnode.control.cooling.monitor import ThermalMonitor
from esnode.control.cooling.policy import ThermalSettings
from esnode.control.executor import ActionExecutor, Clocks
from esnode.control.guardrails.types import PREEMPTION, SHARING, THERMAL, Mode
from esnode.control.preemption import PreemptionAuthorizer
from esnode.drivers.limits.gpu import GpuLimits
from esnode.drivers.simulated.machine import CoolingSet, Event
from esnode.jobs.inventory.metering import JobMeter
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Owner
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.spec import JobSpec
from esnode.jobs.placement.local_scheduler import LocalScheduler
from esnode.jobs.placement.machine import NodeName, PowerHeadroom
from esnode.jobs.process.simulated import OnSimulatedGpus
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.enforce.setter import Journal, PowerSetter
from esnode.power.gate import PowerGate
from esnode.power.node.controller import PowerController
from esnode.power.node.dependencies import NodePowerSettings, PowerDependencies
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.rack.ledger_store import LedgerStore
from esnode.power.report.audit import PowerAudit
from tests.support.builders.workload_dependencies import dependencies_without_agent
from tests.support.fakes.memory_jobs import MemoryJobs
from tests.support.harness.hardware.simulated_world import World, happen

MOVABLE = JobSpec(name="movable", command=("true",), gpu_count=1, is_preemptible=True)
MOVABLE = replace(MOVABLE, checkpoint="app", checkpoint_timeout_seconds=2.0)
OWNER = Owner(uid=1000, gid=1000, user="alice")
QUICK = ThermalSettings(
    reset_seconds=20.0, penalty_min_seconds=10.0, raise_ratio=0.1, raise_seconds=5.0
)
"""Thermal settings that restore full power within minutes."""


async def drained(job: object) -> None:
    """Stands in for draining a model server. It returns at once, as if no request were running."""


@dataclass
class Life:
    """The agent's components for thermal control, from one start of the agent to its end."""

    executor: ActionExecutor
    heat: ThermalMonitor
    power: PowerController
    work: WorkloadManager
    cooling: CoolingController


@dataclass
class CoolingBench:
    """A simulated machine and its state directory, on which agents run one after another."""

    folder: Path
    clock: MockClock
    spec: str = "h100x2"
    mode: Mode = Mode.ENFORCE
    settings: ThermalSettings = QUICK
    settling_seconds: float = 0.0
    thermal_per_hour: int = 60
    power_reason: str = ""
    """If not empty, the reason why the agent cannot set power limits."""
    world: World = field(default_factory=lambda: World(now_seconds=1000.0))
    jobs: MemoryJobs = field(default_factory=MemoryJobs)
    reported: list[str] = field(default_factory=list)
    limits: list[tuple[float, int, int]] = field(default_factory=list)
    """Each change of a requested limit, as (time, GPU index, watts)."""
    is_power_known: bool = True
    """Whether the agent knows from its start that the node is under no rack budget."""
    blind: set[int] = field(default_factory=set)
    """The indexes of GPUs that give no readings."""

    def __post_init__(self) -> None:
        (self.folder / "power").mkdir(exist_ok=True)
        self.store = self.world.store(self.folder / "machine.json", self.spec)
        self.driver = self.world.gpus(self.folder / "machine.json", self.spec)
        self.gpus = [gpu.uuid for gpu in self.driver.discover().gpus]

    # -- the machine ------------------------------------------------------------------------------

    def happen(self, *events: Event) -> None:
        happen(self.store, *events)

    def cool(self, index: int, ratio: float) -> None:
        self.happen(CoolingSet(gpu=self.gpus[index], cooling_ratio=ratio))

    def requested_watts(self, index: int) -> int:
        return self.driver.read_power_limit(self.driver.discover().gpus[index]).requested_watts or 0

    def snapshot(self) -> Snapshot:
        states = []
        for identity in self.driver.discover().gpus:
            if identity.index in self.blind:
                continue
            reading = replace(self.driver.read(identity), processes=())
            states.append(
                GpuState(
                    uuid=identity.uuid,
                    index=identity.index,
                    is_up=True,
                    age_seconds=0.2,
                    reading=reading,
                )
            )
        now = self.world.now_seconds
        return Snapshot(taken_at_seconds=now, sequence=int(now), gpus=tuple(states))

    # -- its agents -------------------------------------------------------------------------------

    def entries(self, phase: str = "") -> list[AuditEntry]:
        found = read_entries(self.folder / "control")
        return [one for one in found if phase in ("", one.text("phase"))]

    def rules_done(self) -> list[str]:
        """Return the name of the rule that caused each action in the audit log, in order."""
        return [one.text("rule") for one in self.entries("before")]

    def _make(self) -> Life:
        unix = self._unix
        clocks = Clocks(boottime=self._now, monotonic=self._now, unix=unix)
        executor = ActionExecutor(
            (replace(THERMAL, per_hour_count=self.thermal_per_hour), PREEMPTION, SHARING),
            {"thermal": self.mode, "preemption": self.mode, "sharing": self.mode},
            self.folder,
            clocks=clocks,
            notify=self.reported.append,
            settling_seconds=self.settling_seconds,
        )
        heat = ThermalMonitor(executor.why_cannot_act, self.reported.append, self.settings)
        power = self._make_power()
        journal = JobJournal(self.folder, unix)
        work = WorkloadManager(
            dependencies_without_agent(
                journal=journal,
                adapter=OnSimulatedGpus(self.jobs, self.driver),
                scheduler=LocalScheduler(
                    node=lambda: NodeName(id="ab", name="n1", rack="r01"),
                    power=PowerHeadroom,
                    boot_id=lambda: "b1",
                    why_no_preemption=lambda: executor.why_cannot_act("preemption"),
                ),
                gate=power.deps.gate,
                room_rules=PreemptionAuthorizer(executor, interval_seconds=5.0, unix_clock=unix),
                meter=JobMeter(),
                drain=drained,
                unix_clock=unix,
                rng=random.Random(7),
                read_boot_id=lambda: "b1",
            )
        )
        work.deps.scheduler.queue.cluster.excluded_gpus = heat.excluded_gpus
        cooling = CoolingController(
            executor=executor,
            monitor=heat,
            limits=ThermalLimits(power),
            workloads=work,
            interval_seconds=5.0,
            unix_clock=unix,
            notify=self.reported.append,
        )
        return Life(executor, heat, power, work, cooling)

    def _make_power(self) -> PowerController:
        devices = PowerDevices(settle_seconds=2.0, rest_watts=100)
        setter = PowerSetter([GpuLimits(self.driver)], Journal(self.folder / "power"))
        hardware = CapWriter(setter, devices, clock=self._now, notify=lambda notice: None)
        gate = PowerGate()
        if self.is_power_known:
            gate.open()
        dependencies = PowerDependencies(
            settings=NodePowerSettings(settle_seconds=2.0, static_reason=self.power_reason),
            gate=gate,
            ledger_store=LedgerStore(self.folder, self.reported.append),
            audit=PowerAudit(self.folder, self._unix),
            clock=self._now,
            rng=random.Random(7),
            read_boot_id=lambda: "b1",
        )
        return PowerController(dependencies, hardware)

    def _now(self) -> float:
        return self.world.now_seconds

    def _unix(self) -> float:
        return 1_800_000_000.0 + self.world.now_seconds

    @asynccontextmanager
    async def life(self) -> AsyncIterator[Life]:
        """Run an agent on the machine. It ends without any cleanup, as if it were killed."""
        life = self._make()
        self.life_now = life
        async with trio.open_nursery() as nursery:
            await nursery.start(life.executor.run)
            await nursery.start(life.cooling.run)
            assert isinstance(life.power.hardware, CapWriter)
            await life.power.hardware.discover()
            nursery.start_soon(life.work.run)
            await life.work.started.wait()
            yield life
            nursery.cancel_scope.cancel()

    async def run(self, seconds: float) -> None:
        """Advance the clock by `seconds`, and give the agent one reading per second."""
        life = self.life_now
        until = self.world.now_seconds + seconds
        while self.world.now_seconds < until:
            self.world.now_seconds += 1.0
            snapshot = self.snapshot()
            life.heat.tick(snapshot, self.world.now_seconds)
            life.work.tick(snapshot)
            looked = life.cooling.next_poll
            self.clock.jump(1.0)
            await looked.wait()
            await self._rest()
            self._note_limits()

    async def _rest(self) -> None:
        """Wait until all tasks and threads are idle. Disk writes take real time."""
        await wait_all_tasks_blocked()
        while active_thread_count():
            await wait_all_threads_completed()
            await wait_all_tasks_blocked()

    async def run_until(self, what, seconds: float = 1200.0) -> float:
        """Run until a condition holds, and return the virtual seconds that this took."""
        began = self.world.now_seconds
        while not what():
            assert self.world.now_seconds - began < seconds, "it never came to it"
            await self.run(1.0)
        return self.world.now_seconds - began

    def _note_limits(self) -> None:
        for index in range(len(self.gpus)):
            watts = self.requested_watts(index)
            before = [one for one in self.limits if one[1] == index]
            if not before or before[-1][2] != watts:
                self.limits.append((self.world.now_seconds, index, watts))

    async def submit(self, spec: JobSpec = MOVABLE) -> JobId:
        job = await self.life_now.work.submit(spec, OWNER)
        await self.run_until(lambda: job.id in self.jobs.running(), 30)
        return job.id

    def on(self, job: JobId) -> int:
        """Return the index of the GPU on which a job runs."""
        return self.gpus.index(self.jobs.running()[job][0])
