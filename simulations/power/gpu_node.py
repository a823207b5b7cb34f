"""A simulated agent that runs the real cap writer, split, arbiter and setter in virtual time.

Only threads, sleeps and the journal's file are replaced.
"""

import random
import types
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Generator, Mapping
from pathlib import Path

from cluster.power.actuator import Actuator
from cluster.power.effects import SetCap
from cluster.power.rack_power import RackPower
from esnode.drivers.base import DeviceFault
from esnode.drivers.calls import DeviceCalls
from esnode.drivers.limits.base import LimitDevices
from esnode.power.enforce.cap_link import CapLink
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.enforce.setter import Reply, Request, SetLimits
from esnode.power.enforce.setter.journal import Journal, JournalFailed
from esnode.power.enforce.setter.setter import PowerSetter
from esnode.power.node.governor import POLL_SECONDS
from esnode.power.plan.arbiter import ClaimSource, LimitClaim
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.external_writers import ExternallyLowered, Finding
from esnode.power.plan.originals import OriginalLimits, OriginalRecord
from simulations.power.defects import Defects
from simulations.power.gpu_machine import (
    GPU_WATTS_MAX,
    GPU_WATTS_MIN,
    REST_WATTS,
    STUCK_GPU,
    GpuDriver,
    GpuMachine,
)
from simulations.power.machine import CALL_SECONDS, FAILURE_RATIO
from simulations.power.node import SETTLE_SECONDS, PowerNode
from simulations.power.operator import FLOOR_WATTS

CHANGE_SECONDS = 4.0
"""Mean time between changes of a GPU's load, BMC limit or claims."""
LIMITED_RATIO = 0.15
"""Probability that such a change imposes a limit."""
REPLY_SECONDS_MAX = 0.002


@types.coroutine
def virtual_sleep(seconds: float) -> Generator[float]:
    """Suspend a task that a `CappingNode` runs."""
    yield seconds


class _InlineCalls(DeviceCalls):
    def run[T](self, calls: Mapping[str, Callable[[], T]]) -> dict[str, T | Exception]:
        results: dict[str, T | Exception] = {}
        for name, call in calls.items():
            try:
                results[name] = call()
            except (DeviceFault, JournalFailed) as error:
                results[name] = error
        return results


class _UnreliableJournal(Journal):
    def __init__(self, chance: random.Random) -> None:
        super().__init__(Path())
        self._chance = chance

    def append(self, entry: Mapping[str, object]) -> None:
        if self._chance.random() < FAILURE_RATIO:
            raise JournalFailed("no space left on device")


class _NoJournal(Journal):
    def append(self, entry: Mapping[str, object]) -> None:
        pass


class VirtualWriter(CapWriter):
    """Delays requests and replies, so that concurrent calls overtake each other as threads do."""

    def __init__(
        self,
        driver: LimitDevices,
        devices: PowerDevices,
        chance: random.Random,
        clock: Callable[[], float],
        journal: Journal | None = None,
    ) -> None:
        setter = PowerSetter(
            [driver], journal or _NoJournal(Path()), wall_seconds=clock, make_calls=_InlineCalls
        )
        super().__init__(setter, devices, clock=clock, notify=lambda notice: None)
        self.defects = Defects()
        self._chance = chance

    async def _sleep(self, seconds: float) -> None:
        await virtual_sleep(seconds)

    async def _call_setter(self, request: Request) -> Reply:
        if isinstance(request, SetLimits):
            self._check_claims(request)
        defects = self.defects
        gpus = self.devices.names
        await virtual_sleep(
            self._chance.uniform(*CALL_SECONDS) + defects.call_seconds(request, gpus)
        )
        reply = defects.answer(request, gpus, self._setter.ask)
        await virtual_sleep(self._chance.uniform(0, REPLY_SECONDS_MAX))
        return reply

    def _check_claims(self, request: SetLimits) -> None:
        for limit in request.limits:
            claim = self.devices.lowest_claim(limit.device)
            if claim is not None and limit.watts > claim.watts:
                raise RuntimeError(f"{limit} exceeds {claim}")

    def _handle_finding(self, finding: Finding) -> None:
        """Check the attribution: apart from the BMC, the agent is the only writer."""
        is_bmc = isinstance(finding, ExternallyLowered) and finding.is_out_of_band
        if not is_bmc and finding.device != STUCK_GPU:
            raise RuntimeError(f"the agent mistook its own write for another program's: {finding}")


class CappingNode(PowerNode, ABC):
    """An agent whose own code splits its cap over GPUs and writes their limits."""

    @abstractmethod
    def _make_writer(self) -> VirtualWriter: ...

    @abstractmethod
    def _start_controllers(self, link: CapLink) -> None:
        """Start other tasks, once the devices are discovered."""

    def _attach(self, power: RackPower, actuator: Actuator) -> None:
        incarnation = self._incarnation
        writer = self._make_writer()
        writer.defects = self.machine.defects
        self._link = CapLink(
            writer=writer,
            power=power,
            actuator=actuator,
            floor_watts=FLOOR_WATTS + self.floor_offset_watts,
            clock=lambda: self.now,
            execute=lambda effects: (
                self.carry_out(effects) if incarnation == self._incarnation else None
            ),
        )
        self._resume(self._enforce(self._link))
        self.carry_out(power.start(self.now))

    def _set_cap(self, request: SetCap) -> None:
        self._link.request(request)

    def _poll_limit(self) -> None:
        """Do nothing: `_enforce` polls on its own schedule."""

    def _resume(self, task: Coroutine[float, None, None]) -> None:
        """Run an endless task to its next sleep. A crash abandons the task."""
        incarnation = self._incarnation
        seconds = task.send(None)
        if incarnation == self._incarnation:
            self._later(seconds, self._resume, task)

    async def _enforce(self, link: CapLink) -> None:
        await link.writer.discover()
        self._start_controllers(link)
        await link.start()
        while True:
            await virtual_sleep(POLL_SECONDS if link.pending is None else CALL_SECONDS[0])
            for _ in range(round(link.poll_delay_seconds / POLL_SECONDS)):
                if link.pending is None and link.poll_delay_seconds:
                    await virtual_sleep(POLL_SECONDS)
            await link.step()


class GpuNode(CappingNode):
    """An agent on a `GpuMachine`, with thermal and policy controllers that act at random."""

    machine: GpuMachine
    _records: Mapping[str, OriginalRecord] = types.MappingProxyType({})

    def _make_writer(self) -> VirtualWriter:
        writer = VirtualWriter(
            GpuDriver(self.machine, self._world, self._chance),
            PowerDevices(settle_seconds=SETTLE_SECONDS, rest_watts=REST_WATTS),
            self._chance,
            lambda: self.now,
            _UnreliableJournal(self._chance),
        )
        originals = writer.devices.originals = OriginalLimits(self._records)

        async def persist() -> None:
            self._records = originals.records
            if any(record.original_watts != GPU_WATTS_MAX for record in self._records.values()):
                raise RuntimeError(
                    f"the agent mistook its own limit for the site's: {self._records}"
                )

        writer.before_write = persist
        return writer

    def _start_controllers(self, link: CapLink) -> None:
        for source in (ClaimSource.THERMAL, ClaimSource.POLICY):
            self._resume(self._claim(link.writer, source))
        self._resume(self._disturb())

    async def _claim(self, writer: CapWriter, source: ClaimSource) -> None:
        while True:
            await virtual_sleep(self._chance.expovariate(1 / CHANGE_SECONDS))
            limits = {gpu: self._random_limit() for gpu in self.machine.gpus}
            claims = {
                gpu: LimitClaim(source=source, watts=watts)
                for gpu, watts in limits.items()
                if watts is not None
            }
            writer.devices.claim(source, claims)
            await writer.poll()  # the controllers poll too; the next rebalancing applies the claims

    async def _disturb(self) -> None:
        while True:
            await virtual_sleep(self._chance.expovariate(1 / CHANGE_SECONDS))
            gpu = self._chance.choice(list(self.machine.gpus.values()))
            gpu.load_ratio = self._chance.uniform(0.0, 2.0)
            gpu.bmc_watts = self._random_limit() or GPU_WATTS_MAX

    def _random_limit(self) -> int | None:
        is_limited = self._chance.random() < LIMITED_RATIO
        return self._chance.randint(GPU_WATTS_MIN, GPU_WATTS_MAX) if is_limited else None
