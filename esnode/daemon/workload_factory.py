"""Builds the workload manager and the local controllers that act on jobs."""

import random
import secrets
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from esnode.config import Config
from esnode.control.capabilities import Abilities, why_no_signals
from esnode.control.controllers import OwnActs
from esnode.control.cooling.controller import Cooling
from esnode.control.cooling.limits import HeldLimits
from esnode.control.cooling.monitor import HeatWatch
from esnode.control.executor import Acting
from esnode.control.guardrails.types import PREEMPTION, SHARING, THERMAL
from esnode.control.preemption import Yielding
from esnode.control.priority_throttling import Sharing
from esnode.power.controller import Powering
from esnode.power.dependencies import Hardwareless
from esnode.runtime.clock import unix_seconds
from esnode.telemetry.registry import Hardware
from esnode.workloads.adapters import Adapter
from esnode.workloads.dependencies import WorkMeans
from esnode.workloads.draining import drain
from esnode.workloads.gpu_contexts import GpuContexts
from esnode.workloads.job import Job
from esnode.workloads.journal import JobJournal
from esnode.workloads.local import LocalProcesses
from esnode.workloads.local_scheduler import LocalPlacer
from esnode.workloads.machine import NodeName, PowerRoom, extra_watts
from esnode.workloads.manager import Workloads
from esnode.workloads.metering import JobMeter
from esnode.workloads.simulated import OnSimulatedGpus
from esnode.workloads.weights import why_no_weights


def make_workloads(
    config: Config,
    hardware: Hardware,
    state_folder: Path,
    power: Powering,
    acting: Acting,
    heat: HeatWatch,
    tell: Callable[[str, Job, str], None],
) -> Workloads:
    """Build the workload manager, without I/O."""
    journal = JobJournal(state_folder, unix_seconds)
    placer = LocalPlacer(
        node=partial(_node_name, power),
        power=partial(_power_room, power),
        boot_id=power.means.read_boot_id,
        why_no_preemption=partial(acting.rules_line, "preemption"),
        refusals=heat.refusals,
    )
    means = WorkMeans(
        journal=journal,
        adapter=_adapter(hardware, journal),
        placer=placer,
        gate=power.means.gate,
        room_rules=Yielding(
            acting, interval_seconds=config.scrape_interval, unix_clock=unix_seconds
        ),
        meter=JobMeter(),
        drain=drain,
        unix_clock=unix_seconds,
        rng=random.Random(secrets.randbits(128)),
        read_boot_id=power.means.read_boot_id,
        why_left_on_gpus=GpuContexts(hardware.another_driver).why_left,
        tell=tell,
    )
    workloads = Workloads(means)
    placer.saved_at = workloads.saved_at
    power.means.wishes.promised_watts = lambda: extra_watts(workloads.book, workloads.snapshot)
    return workloads


def make_own_acts(
    config: Config,
    acting: Acting,
    heat: HeatWatch,
    power: Powering,
    work: Workloads,
    tell: Callable[[str], None],
) -> OwnActs:
    """Build the cooling and priority throttling controllers, without I/O."""
    limits = HeldLimits(power)
    cooling = Cooling(
        acting=acting,
        heat=heat,
        limits=limits,
        work=work,
        interval_seconds=config.scrape_interval,
        unix_clock=unix_seconds,
        tell=tell,
    )
    adapter = work.means.adapter
    abilities = Abilities(
        (
            ("set-power-limits", (THERMAL.name,), limits.why_none),
            ("group-jobs", (THERMAL.name, PREEMPTION.name), adapter.why_no_groups),
            ("weigh-jobs", (SHARING.name,), lambda: why_no_weights(adapter.group_parents())),
            ("signal-other-users", (THERMAL.name, PREEMPTION.name), why_no_signals),
        )
    )
    sharing = Sharing(acting, work, share_power=partial(_share_power, power))
    return OwnActs(acting, cooling, sharing, abilities)


def _share_power(power: Powering, weights: Mapping[str, int]) -> None:
    if not isinstance(power.hardware, Hardwareless):
        power.hardware.devices.weights = weights


def _node_name(power: Powering) -> NodeName:
    if power.host is None:
        return NodeName()
    identity = power.host.keys.identity
    return NodeName(id=identity.node_id.hex(), name=identity.name, rack=identity.rack)


def _power_room(power: Powering) -> PowerRoom:
    """Return the power available to jobs; unlimited if the rack has no budget."""
    if power.governed is None or isinstance(power.hardware, Hardwareless):
        return PowerRoom()
    devices = power.hardware.devices
    return PowerRoom(cap_watts=devices.cap_watts, lowest_watts=devices.lowest_watts)


def _adapter(hardware: Hardware, journal: JobJournal) -> Adapter:
    local = LocalProcesses(journal.folder)
    if not hardware.is_simulated:
        return local
    return OnSimulatedGpus(local, hardware.simulated())
