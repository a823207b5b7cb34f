"""Lifecycle of rack power control as this node joins and leaves its cluster.

The nodes of a rack divide its power budget. The *governor* trades shares with peers and enforces
the resulting cap. The *host* is the agent's cluster networking, and the *budget marker* is a record
outside the state directory that a budget applies.

Ledgers are loaded or created before operator commands are applied, and a node is not capped unless
a budget applies or may apply. Without a cluster host, a node that may hold shares enforces the cap
from its own ledger, or its lowest cap if the ledger or the state directory is unusable. Device
discovery repeats. A node that has lost its state is recognized by its budget marker, and fails
closed. When a budget is removed, its ledger stays on disk and the original limits are restored.
"""

from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from cluster.base.structs import replace
from cluster.gossip.effects import Deliver, PersistEpoch
from cluster.power.domain_ids import rack_domain_id
from cluster.power.ledger.state import LedgerState
from cluster.power.units import PowerDomainId
from cluster.status.model import NodeState
from cluster.status.unmet import NodeChecks, UnmetKind
from esnode.model.readings.gpu_problem import GpuProblem
from esnode.model.readings.snapshot import Snapshot
from esnode.power.enforce.boot_records import (
    has_gate_file,
    record_budget_limits,
    record_current_reserves,
    was_capped_this_boot,
)
from esnode.power.enforce.budget_marker import MarkedBudget
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.enforce.original_store import OriginalStore
from esnode.power.enforce.persistence import PersistenceKeeper
from esnode.power.forecast.declared_work import DeclaredWork
from esnode.power.forecast.uncapped_draw import UncappedDraws
from esnode.power.gate import PowerGate
from esnode.power.measure.snapshot_loads import gpus_without_persistence
from esnode.power.mode import OFFLINE, Budget, governed_fault
from esnode.power.node.departure import Stop
from esnode.power.node.dependencies import (
    MachineHardware,
    NodePowerSettings,
    NoPowerHardware,
    PowerDependencies,
    log,
)
from esnode.power.node.lifecycle.discovery import DeviceDiscovery
from esnode.power.node.lifecycle.ledger_loader import LedgerLoader
from esnode.power.node.lifecycle.meter_history import keep_meter_history
from esnode.power.node.lifecycle.no_budget import NoBudgetHold, hold_lowest
from esnode.power.node.lifecycle.restrictions import keep_restrictions
from esnode.power.node.limit_manager import LimitManager
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.node_demand import NodeDemandEstimator
from esnode.power.rack.ledger_store import LedgerUnusable
from esnode.power.rack.meter_service import MeterService
from esnode.power.rack.offline import OfflineHost, OfflinePeer, open_offline_host
from esnode.power.rack.rack_state import RackStateCache, floor_of
from esnode.power.rack.reset import ResetTokens
from esnode.power.report.audit import sync_gate_file
from esnode.power.unmet.node import Finding, NodeEvidence, check_node, first_fault
from esnode.power.wiring.signed import signed_wiring
from esnode.power.wiring.supplies import derating_ratios, excess_failures
from esnode.power.wiring.supply_faults import latest_supply_faults

if TYPE_CHECKING:
    from cluster.membership.peer import Effect
    from cluster.node.host import ClusterHost
    from esnode.power.node.governor import PowerGovernor

READ_AGAIN_SECONDS = 10.0
"""Retry interval for an unreadable ledger, which an operator may repair."""

DISCOVER_SECONDS = 60.0
DISCOVER_SOON_SECONDS = 5.0
"""Used while a device is missing or unresponsive, or none supports limits."""

_END_BURST_SECONDS_MAX = 2.0
"""A slow driver must not delay an agent's stop for longer."""
_RETURN_POLL_SECONDS = 0.05
_UNCONFIRMED = "the node has not confirmed its cap yet"
GPUS_RELEASED = (
    "the GPUs were released by an operator; run `esnode release --resume` to reopen them"
)
HELD_ABOVE = "another program keeps raising GPU limits above the node's cap: find and stop it"
CONTESTED = "another machine is using this node's key, and its draw is not accounted for"
PERSISTENCE_OFF = (
    "{gpu}: persistence mode is off, so the power limit is lost when no process has the GPU "
    "open, such as after an agent crash: run `nvidia-smi -pm 1` as root, also at every boot"
)
OFFLINE_DELAY_SECONDS = 3.0
"""Wait for the cluster host before enforcing the cap offline."""


class PowerController:
    """Runs this node's power governor and restarts it as cluster state changes.

    The daemon attaches and detaches the cluster *host* with `attach_host` and `detach_host`, and
    calls `tick` every second. `run` is the main loop. For each host, or for the files on disk while
    there is none, `_run_governors` loads the ledgers and enters one of these states:

    - `_govern`: the rack has a budget, and a `PowerGovernor` enforces the node's share.
    - `_wait_for_budget`: there is no budget. The gate is open, unless a budget is required.
    - `_wait_for_usable_ledger`: the share is unknown, so the limits are held at their lowest.
    - `_run_static`: the node writes no limits, because it only observes or is unable to.

    Each state records facts with `deps.record`, from which `esnode.power.mode` derives the gate.
    Three signals end a state: `_wakeup` (a new operator record), `_host_changed` (run the main loop
    again) and `_governor_scope` (cancel the current state).
    """

    def __init__(self, deps: PowerDependencies, hardware: MachineHardware) -> None:
        self.deps = deps
        self.hardware = hardware
        self.limits = LimitManager(self)
        self.uncapped_draws = UncappedDraws()
        self.declared_work = dict[str, DeclaredWork]()
        """By GPU, for those of running esnode jobs."""
        self._discovery = DeviceDiscovery(deps, hardware, self._on_devices_found)
        self.governor: PowerGovernor | None = None
        self.host: ClusterHost | None = None
        self.host_error = ""
        """Why the cluster host cannot start; empty if it is merely still starting."""
        self._hold = NoBudgetHold(deps, hardware, lambda: not self._discovery.unsettable_reason)
        self._disk_error = ""
        self._weights: Mapping[str, int] = {}
        self._removed_host: OfflineHost | None = None
        """A removed node's last records. Its retirement may not have reached the disk."""
        self._capped_boot_id: str | None = None
        """The latest boot in which a cap was confirmed."""
        self._host_changed = trio.Event()
        self._governor_scope = trio.CancelScope()
        self._wakeup = trio.Event()
        self._persistence = PersistenceKeeper(deps.ledger_store.folder)
        self._clock_offset = ""
        self._failed_supplies = ""
        """Set while more power supplies have failed than the rack's wiring allows."""
        self._gpu_labels: dict[str, str] = {}
        """The index and model of each GPU, by UUID."""
        self.reset_tokens = ResetTokens(deps.rng)
        self._ledgers = LedgerLoader(deps, self.reset_tokens)
        self._verified_ledgers: list[LedgerState] = []
        """Passed from a governor that asked for a restart to the next one."""
        self._is_folder_intact = False
        deps.record(is_observing=deps.settings.is_observing, static_reason=self.static_reason)

    @property
    def gate(self) -> PowerGate:
        """Whether the node's power state allows work to start."""
        return self.deps.gate

    @property
    def settings(self) -> NodePowerSettings:
        """The node's power settings."""
        return self.deps.settings

    @property
    def rack_state(self) -> RackStateCache:
        """The budgets that apply to this node, and its peers' latest reports."""
        return self.deps.rack_state

    @property
    def meters(self) -> MeterService:
        """The external meters that this node reads, and the rack's metered draw."""
        return self.deps.meters

    @property
    def demand_estimator(self) -> NodeDemandEstimator:
        """The node's draw, and the power that its work would use."""
        return self.deps.demand_estimator

    @property
    def state_folder(self) -> Path:
        """The agent's state directory."""
        return self.deps.ledger_store.state_folder

    def now(self) -> float:
        """Return the time in seconds on the clock that the governor and `rack_state` use."""
        return self.deps.clock()

    def read_boot_id(self) -> str:
        """Return the boot ID of the real or simulated machine."""
        return self.deps.read_boot_id()

    def are_gpus_released(self) -> bool:
        """Whether an operator has released the GPUs."""
        return self.deps.is_released()

    def raise_ongoing_alarm(self, message: str) -> None:
        """Show an alarm in the power status. It expires within seconds unless raised again."""
        self.deps.alarm(message, is_standing=True)

    def observe_work(self, snapshot: Snapshot, *, is_drained: bool, has_work: bool) -> None:
        """Track whether the node is idle, which decides whether a stop returns its shares."""
        self.deps.departure.observe(snapshot, is_drained=is_drained, has_work=has_work)

    @property
    def error(self) -> str:
        """Why the ledger is unusable; otherwise empty."""
        return self.deps.facts.ledger_error

    @error.setter
    def error(self, error: str) -> None:
        self.deps.record(ledger_error=error)

    @property
    def hold_reason(self) -> str:
        """Why the node waits for its state directory or for a required budget; otherwise empty."""
        return self._hold.reason

    @property
    def static_reason(self) -> str:
        """Why this node does not trade power; otherwise empty."""
        return self.deps.settings.static_reason or self._discovery.unsettable_reason

    def share_power(self, weights: Mapping[str, int]) -> None:
        """Set each GPU's share of the node's cap under contention, from the next tick on."""
        self._weights = weights

    def set_meter_settings(self, settings: frozenset[str]) -> None:
        """Record the node's meters, and forget what a replaced or disabled meter showed."""
        deps = self.deps
        if not deps.meter_settings <= settings:
            deps.supply_faults = None
            if writer := self.limits.writer:
                tracker = deps.demand_estimator.tracker
                tracker.reserve_learner.forget_meter(writer.devices, deps.clock())
        deps.meter_settings = settings

    def attach_host(self, host: ClusterHost) -> None:
        """Attach a newly started cluster host, whose state is still that on disk."""
        self.host = host
        self.host_error = ""
        self._removed_host = None
        self._governor_scope.cancel()  # stop the offline governor
        self.deps.record(is_connected=True)
        self.deps.rack_state.clear()
        self.deps.rack_state.read_domain_configs(host, rack_domain(host))
        self._ledgers.expect_founded(host)
        self._host_changed.set()

    def detach_host(self, error: str = "") -> None:
        """Detach the host, recording any error. Hardware limits stay in place."""
        self.host_error = error
        if self.host is None:
            return  # keep the offline governor running
        if self.host.withdrawn is not None:
            peer = OfflinePeer(roster=self.host.peer.roster)
            self._removed_host = OfflineHost(keys=self.host.keys, peer=peer)
        self.host = None
        self.governor = None
        self.deps.record(is_connected=False)
        self._governor_scope.cancel()
        self._host_changed.set()

    async def end_burst(self) -> None:
        """Leave a cap that keeps the budget's minute without this agent. The wait is bounded."""
        governor = self.governor
        if governor is None:
            return
        governor.prepare_stop()
        with trio.move_on_after(_END_BURST_SECONDS_MAX):
            while self.governor is governor and governor.power.is_cap_falling(self.deps.clock()):  # noqa: ASYNC110
                await trio.sleep(_RETURN_POLL_SECONDS)

    async def return_shares(self, stop: Stop) -> None:
        """Give the peers what they would lack after a stop. The wait is bounded."""
        departure = self.deps.departure
        governor = self.governor
        if governor is None or self.host is None or governor.freeze or departure.stop:
            return
        # A stopped agent's jobs keep running, so only an idle node returns its surplus.
        if stop is Stop.AGENT and not (departure.is_idle and governor.power.is_above_equal_share):
            return
        departure.stop = stop
        governor.announce_departure()
        with trio.move_on_after(stop.wait_seconds) as wait:
            while self.governor is governor and governor.power.has_surplus(self.deps.clock()):  # noqa: ASYNC110
                await trio.sleep(_RETURN_POLL_SECONDS)
        log.info("power_shares_returned", is_complete=not wait.cancelled_caught)

    @asynccontextmanager
    async def leaving_cluster(self) -> AsyncIterator[None]:
        """Return the shares, and ask for none back until the node has left or failed to."""
        try:
            await self.return_shares(Stop.MEMBERSHIP)
            yield
        finally:
            if self.deps.departure.stop is Stop.MEMBERSHIP:
                self.deps.departure.stop = None

    def handle_effect(self, effect: Effect) -> None:
        """Handle a peer message, incarnation change or operator command."""
        from cluster.membership.peer import OperatorRecordAccepted
        from esnode.power.node.governor import POWER_CHANNELS

        if isinstance(effect, Deliver):
            if effect.message.channel in POWER_CHANNELS and self.governor is not None:
                self.governor.handle_message(effect)
        elif isinstance(effect, PersistEpoch):
            self._verified_ledgers.clear()
            if self.governor is not None:
                self.governor.handle_newer_incarnation()
        elif isinstance(effect, OperatorRecordAccepted):
            self._wakeup.set()
            if self.governor is not None:
                self.governor.handle_operator_log_change()

    async def may_have_budget(self) -> bool:
        """Read from the disk whether a budget may rely on this node's cap."""
        store = self.deps.ledger_store
        await self.deps.budget_marker.load()
        return self._hold.may_require_budget or await store.in_thread(store.may_hold_shares)

    def tick(self, snapshot: Snapshot) -> None:
        """Process a telemetry snapshot and refresh ongoing alarms."""
        host = self.host
        now = self.deps.clock()
        rows = [] if host is None else self.deps.rack_state.record_peer_states(host, now)
        self.deps.meters.is_throttled = self._is_throttled
        with self.deps.guard("meters"):
            self.deps.meters.tick(snapshot, host, self.deps.rack_state, now)
        self.deps.demand_estimator.tracker.rack_sample = self.deps.meters.rack_sample
        self.deps.rack_state.watch_feeds(now, self.deps.meters.frozen_domains)
        self._persistence.observe(gpus_without_persistence(snapshot))
        self._check_supplies(snapshot)
        self._check_key()
        if writer := self.limits.writer:
            self._monitor_devices(writer.devices, snapshot)
            if governor := self.governor:
                governor.tick(snapshot, rows)
                self._record_faults(governor, writer)
                if any(map(self.reset_tokens.is_due, self.deps.rack_state.domain_configs.values())):
                    governor.request_restart()
            else:
                self.deps.demand_estimator.record_snapshot(
                    snapshot, writer.devices, is_settled=False, now=now
                )
        if self._is_cap_confirmed:
            self._capped_boot_id = self.deps.read_boot_id()
        for alarm in self._ongoing_alarms():
            self.deps.alarm(alarm, is_standing=True)

    def _check_key(self) -> None:
        is_contested = self.host is not None and self.host.local_status().is_contested
        if is_contested != bool(self.deps.facts.contested):
            self.deps.record(contested=CONTESTED if is_contested else "")
            if self.governor is not None:
                self.governor.constrain()

    def _check_supplies(self, snapshot: Snapshot) -> None:
        self._failed_supplies = ""
        ratios = {}
        faults = self.deps.supply_faults = latest_supply_faults(self.deps.supply_faults, snapshot)
        if self.host is not None and faults is not None:
            ipmi = faults.reading()
            identity = self.host.keys.identity
            wiring = signed_wiring(self.host.peer.roster.log, identity.rack).wiring
            self._failed_supplies = excess_failures(wiring, identity.rack, identity.name, ipmi)
            configs = self.deps.rack_state.domain_configs.values()
            ratios = derating_ratios(wiring, identity.rack, identity.name, ipmi, configs)
        if self.governor is not None:
            self.governor.power.derate(ratios)

    @property
    def _is_throttled(self) -> bool:
        return self.governor is not None and self.governor.power.is_throttled

    @property
    def _is_cap_confirmed(self) -> bool:
        governor = self.governor
        return governor is not None and governor.actuator.view(self.deps.clock()).is_gate_open

    @property
    def gate_fault(self) -> str:
        """The fault that keeps a node with a budget from starting work; otherwise empty."""
        return "" if self.governor is None else governed_fault(self.deps.facts)

    def _record_faults(self, governor: PowerGovernor, writer: CapWriter) -> None:
        """Record the disk and device faults that explain why the gate is closed."""
        host_error = None if self.host is None else self.host.disk_error
        devices = writer.devices
        fault = ""
        lowest_watts = 0
        reserve_source = ""
        if not self._is_cap_confirmed:
            faults = (
                writer.error,
                writer.busy_reason,
                *self._unbounded_gpus(),
                *self.lost_gpus_above_cap(),
                *devices.refused_reductions(),
            )
            fault = next(filter(None, faults), "")
            is_cap_unreachable = governor.actuator.is_lower_wanted(
                devices.lowest_watts - governor.floor_watts
            )
            # A higher floor is no remedy if another program raises the limits.
            if is_cap_unreachable and not devices.is_held_above:
                lowest_watts = devices.lowest_watts
                reserve_source = devices.floor_parts["reserve_source"]
        disk_error = self.deps.ledger_store.error or host_error or self._disk_error
        self.deps.record(
            disk_error=disk_error,
            device_fault=fault,
            lowest_watts=lowest_watts,
            reserve_source=reserve_source,
        )

    def _ongoing_alarms(self) -> Iterator[str]:
        """Yield the ongoing alarms."""
        yield from filter(None, (self.deps.mode.alarm, self._hold.restore_error))
        yield from self.deps.meters.alarms(is_throttled=self._is_throttled)
        if isinstance(self.hardware, NoPowerHardware):
            return
        yield from self.hardware.ongoing_problems
        yield from self.limits.errors()
        if self.governor is not None:
            for problem in self._unbounded_gpus():
                yield f"{problem}; the node's draw is unbounded, so job starts are blocked"
            yield from self.lost_gpus_above_cap()
            yield from self._persistence_warnings

    def _monitor_devices(self, devices: PowerDevices, snapshot: Snapshot) -> None:
        """Update what is tracked about the devices with or without a budget."""
        if self.deps.is_released():
            devices.release()
        self._discovery.observe(snapshot)
        self.uncapped_draws.observe(snapshot)
        self._gpu_labels |= {  # a lost GPU keeps its label
            gpu.uuid: f"GPU {gpu.reading.identity.index}, {gpu.reading.identity.name}"
            for gpu in snapshot.gpus
            if gpu.reading
        }
        devices.idle_draws.observe(gpu.reading for gpu in snapshot.gpus if gpu.reading)

    @property
    def _persistence_warnings(self) -> tuple[str, ...]:
        refusals = self._persistence.refusals
        if not refusals or (writer := self.limits.writer) is None:
            return ()
        names = writer.devices.gpu_names
        gpus = [gpu for gpu in names if gpu in refusals]
        is_every_gpu = len(gpus) > 1 and len(gpus) == len(names)
        subject = "every GPU" if is_every_gpu else ", ".join(gpus)
        if not gpus:
            return ()
        failure = f"The agent could not turn it on: {refusals[gpus[0]]}"
        return (f"{PERSISTENCE_OFF.format(gpu=subject)}. {failure}",)

    @property
    def is_persistence_off(self) -> bool:
        """Whether a GPU would lose its limit while no process has it open."""
        return bool(self._persistence_warnings)

    def limit_source(self, gpu: str) -> str:
        """Return what sets a GPU's power limit: ``rack``, or the name of a `ClaimSource`."""
        if isinstance(self.hardware, NoPowerHardware):
            return "other"
        return self.hardware.devices.limit_source(gpu)

    def with_power_state(self, state: NodeState) -> NodeState:
        """Add this node's cap and ledger rows to its gossip state."""
        from esnode.power.node.gossip_state import gossiped_power

        checks = NodeChecks(
            unmet=frozenset(finding.kind for finding in self.findings),
            requires_budget=self._rack in self.deps.settings.budget_racks,
        )
        state = replace(state, is_power_unset=bool(self.unset_reason), power_checks=checks)
        state = gossiped_power(state, self.deps, self.limits.writer, self.governor)
        host = self.host
        now = self.deps.clock()
        if host is not None:
            identity = host.keys.identity
            self.deps.rack_state.record_local_state(identity.name, identity.node_id, state, now)
        return state

    @property
    def _rack(self) -> str:
        if self.host is not None:
            return self.host.keys.identity.rack
        return "" if self.governor is None else self.governor.identity.rack

    def record_clock_offset(self, offset: str) -> None:
        """Note how the wall clock differs from the cluster's; empty if it agrees."""
        self._clock_offset = offset

    @property
    def findings(self) -> tuple[Finding, ...]:
        """The conditions of the guarantee that this node does not meet, with or without budget."""
        deps = self.deps
        writer = self.limits.writer

        # `static_reason` says why the node sets no limits; it is empty if the node sets them.
        static_reason = self.static_reason
        if isinstance(self.hardware, NoPowerHardware):
            static_reason = static_reason or self.hardware.reason
        elif not static_reason and deps.is_released():
            static_reason = deps.release_reason() or GPUS_RELEASED
        evidence = NodeEvidence(
            rack=self._rack,
            contested=deps.facts.contested,
            is_observing=deps.settings.is_observing,
            is_diskless=deps.settings.is_diskless,
            static_reason=static_reason,
            overridden=HELD_ABOVE if writer and writer.devices.is_held_above else "",
            keeps_watts_for_raises=bool(
                writer and deps.rack_state.domain_configs and writer.devices.keeps_watts_for_raises
            ),
            unbounded_gpus=writer.devices.gpu_problems if writer else (),
            lost_gpus=tuple(map(GpuProblem.of, writer.devices.lost_gpus.names)) if writer else (),
            persistence_warnings=self._persistence_warnings,
            ledger_error=self.error,
            budget_racks=deps.settings.budget_racks,
            marker_problem=deps.budget_marker.problem,
            meter_problem=self.governor.feedback_problem if self.governor else "",
            unconfirmed_watts=deps.demand_estimator.tracker.unconfirmed_watts,
            outdated_floor=writer.devices.outdated_floor if writer else None,
            failed_supplies=self._failed_supplies,
            pdu_conflicts=deps.meters.pdu_conflicts,
            clock_offset=self._clock_offset,
        )
        return tuple(check_node(evidence))

    @property
    def shown_findings(self) -> tuple[Finding, ...]:
        """The findings, with each GPU's index and model in place of its UUID."""
        shown = []
        for kind, detail in self.findings:
            text = detail
            if isinstance(detail, GpuProblem):
                label = self._gpu_labels.get(detail.gpu, detail.gpu)
                text = str(GpuProblem.of(label, detail.reason))
            shown.append(Finding(kind, text))
        return tuple(shown)

    def _unbounded_gpus(self) -> list[str]:
        return [str(detail) for kind, detail in self.findings if kind is UnmetKind.GPU_UNBOUNDED]

    def lost_gpus_above_cap(self) -> list[str]:
        """Name the lost GPUs while the node's cap has no room for their maximum."""
        writer = self.limits.writer
        if writer is None or not (lost := writer.devices.lost_gpus.names):
            return []
        cap_watts = writer.devices.cap_watts
        if self._is_cap_confirmed or cap_watts is None or writer.devices.lowest_watts <= cap_watts:
            return []
        return [
            f"{gpu}: not responding, and its maximum does not fit the node's cap" for gpu in lost
        ]

    @property
    def unset_reason(self) -> str:
        """Why this node's draw is not reliably capped; otherwise empty."""
        fault = first_fault(self.findings)
        if self.deps.settings.is_observing and fault != CONTESTED:
            return self.static_reason or fault
        if fault or isinstance(self.hardware, NoPowerHardware):
            return fault
        return self.hold_reason or self._why_unconfirmed(self.hardware.devices)

    def _why_unconfirmed(self, devices: PowerDevices) -> str:
        """Report limits that a reboot or a driver reload has reset and that are not back yet."""
        if not self.deps.rack_state.domain_configs or self._is_cap_confirmed:
            return ""
        if faults := (
            *devices.refused_reductions(only_uncapped=True),
            *self.lost_gpus_above_cap(),
        ):
            return faults[0]
        if self._capped_boot_id == self.deps.read_boot_id():
            return ""  # the cap that was confirmed earlier in this boot is still in force
        return self.gate_fault or _UNCONFIRMED

    async def run(self) -> None:
        """Control this node's power until cancelled."""
        deps = self.deps
        store = deps.ledger_store
        boot_id = deps.read_boot_id()
        # Read what the previous agent left before `sync_gate_file` overwrites its gate file.
        if await store.in_thread(was_capped_this_boot, store.folder, boot_id):
            self._capped_boot_id = boot_id
        self._is_folder_intact = await store.in_thread(has_gate_file, store.folder)
        await store.in_thread(deps.confirmations.load, store.folder)
        await deps.budget_marker.load()

        async with trio.open_nursery() as nursery:
            await self._load_originals(nursery)
            nursery.start_soon(deps.audit.run)
            writer = self.limits.writer
            await nursery.start(keep_restrictions, deps, writer and writer.devices.node_chassis)
            tracker = deps.demand_estimator.tracker
            await nursery.start(keep_meter_history, tracker, store.folder, boot_id, deps.clock())
            nursery.start_soon(
                sync_gate_file, deps.gate, store.folder, deps.read_boot_id, self._record_disk_error
            )
            await self._discovery.discover()
            nursery.start_soon(self._discovery_loop)
            while True:
                self._host_changed = trio.Event()
                host = self.host
                if host is not None:
                    with trio.CancelScope() as self._governor_scope:
                        await self._run_governors(host)
                else:
                    await self._start_offline()
                if self.host is host:
                    await self._host_changed.wait()

    async def _load_originals(self, nursery: trio.Nursery) -> None:
        """Start to track the original limits. The previous agent's gate file is still needed."""
        if isinstance(self.hardware, NoPowerHardware):
            return
        ledgers = self.deps.ledger_store
        store = await ledgers.in_thread(OriginalStore, ledgers.folder, self.deps.read_boot_id())
        self.hardware.track_originals(store)
        await store.save()
        nursery.start_soon(store.run)

    def _record_disk_error(self, error: str) -> None:
        self._disk_error = error

    async def run_failing_closed(self, reason: str, has_state: bool = False) -> None:
        """Keep the gate closed until cancelled, and the limits lowest if a budget may apply.

        With a state directory, the next agent learns that this one has set those limits.
        """
        deps = self.deps
        store = deps.ledger_store
        deps.record(hold_reason=reason)
        try:
            has_ledger = await store.in_thread(store.may_hold_shares)
            await deps.budget_marker.load()
            if has_ledger or self._hold.may_require_budget:
                async with trio.open_nursery() as nursery:
                    if has_state:
                        await self._load_originals(nursery)
                    await self._discovery.discover()
                    nursery.start_soon(self._discovery_loop)
                    await self._hold.hold(reason)
            await trio.sleep_forever()
        finally:
            deps.record(hold_reason="")

    async def _wait_for_budget(self, host: ClusterHost | OfflineHost) -> None:
        """Wait for the rack's budget, with the gate open unless a budget is required."""
        marker = self.deps.budget_marker
        rack_state = self.deps.rack_state
        async with trio.open_nursery() as nursery:
            if marker.exists and self._hold.is_marker_released(host):
                nursery.start_soon(marker.delete)  # restoring the limits must not wait for a disk
            if reason := self._hold.why_budget_required(host):
                nursery.start_soon(self._hold_without_budget, reason)
            elif self.deps.rack_state.removed:
                self._capped_boot_id = None
                nursery.start_soon(self._lift_removed_budget)
            else:
                await self._hold.release()
                nursery.start_soon(self._restore_persistence_mode)
            await self._follow_operator_log(
                host,
                rack_domain(host),
                until=lambda: (
                    bool(rack_state.domain_configs)
                    or self._hold.why_budget_required(host) != reason
                ),
            )
            nursery.cancel_scope.cancel()

    async def _lift_removed_budget(self) -> None:
        await self._hold.lift_removed_budget(self.limits, bool(self.static_reason))
        await self._restore_persistence_mode()

    async def _restore_persistence_mode(self) -> None:
        if not self.static_reason and (writer := self.limits.writer):
            await self._persistence.restore(writer, self.deps.read_boot_id())

    async def _hold_without_budget(self, reason: str) -> None:
        """Fail closed until cancelled, and decide again if an operator deletes the marker."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._hold.hold, reason)
            if self.deps.budget_marker.exists:
                await self.deps.budget_marker.wait_deleted()
                self._governor_scope.cancel()
                self._host_changed.set()

    def _on_devices_found(self, has_new: bool, has_become_settable: bool) -> None:
        """Restart the governor, or the main loop, if a discovery has changed the devices."""
        self.deps.record(static_reason=self.static_reason)
        if self.governor is not None and has_new:
            self.governor.request_restart()
        elif has_become_settable:
            self._governor_scope.cancel()
            self._host_changed.set()

    async def _discovery_loop(self) -> None:
        await self._discovery.run(
            DISCOVER_SECONDS, DISCOVER_SOON_SECONDS, lambda: self.governor is not None
        )

    async def _start_offline(self) -> None:
        """Without a host, enforce the cap from the local ledger if it may hold shares."""
        deps = self.deps
        has_ledger = await deps.ledger_store.in_thread(deps.ledger_store.may_hold_shares)
        if self.host is not None:
            return  # the host started while the disk was read
        if not has_ledger and not self._hold.may_require_budget:
            # The node has no shares and needs no budget, so it may run uncapped.
            if self._hold.was_held or not deps.gate.is_governed:
                await self._hold.release()
            return
        if has_ledger and self.static_reason:
            # The node may hold shares, but writes no limits.
            with trio.move_on_after(OFFLINE_DELAY_SECONDS if deps.settings.is_observing else 0):
                await self._host_changed.wait()  # the operator log may void the ledger's caps
                return
            deps.record(budget=Budget.WATCHED, has_ledger=True)
            return

        if has_ledger and not deps.gate.is_governed:
            deps.record(budget=Budget.EXPECTED)
        # The host usually starts in time, which makes an offline governor unnecessary.
        with trio.move_on_after(OFFLINE_DELAY_SECONDS):
            await self._host_changed.wait()
            return
        offline_host = await deps.ledger_store.in_thread(
            open_offline_host, deps.ledger_store.state_folder
        )
        if self._host_changed.is_set():
            return
        with trio.CancelScope() as self._governor_scope:
            if offline_host is None:
                unreadable = f"the node's identity cannot be loaded: {self.host_error or OFFLINE}"
                await self._hold_without_budget(
                    unreadable if has_ledger else self._hold.why_budget_required(None)
                )
            else:
                await self._run_governors(self._removed_host or offline_host)

    async def _run_governors(self, host: ClusterHost | OfflineHost) -> None:
        """Enter the state that the ledgers and budgets call for, repeatedly, until cancelled."""
        deps = self.deps
        domain_id = rack_domain(host)
        if self.static_reason:
            await self._run_static(host, domain_id)
        while True:
            self._wakeup = trio.Event()
            try:
                ledger_states, is_lost = await self._ledgers.load(
                    host, domain_id, is_folder_intact=self._is_folder_intact
                )
            except LedgerUnusable as error:
                await self._wait_for_usable_ledger(str(error))
                continue
            has_open_ledger = any(state.is_open for state in ledger_states.values())
            if not deps.rack_state.domain_configs and not has_open_ledger:
                await self._wait_for_budget(host)
                continue
            await self._govern(host, domain_id, ledger_states, is_lost=is_lost)

    async def _run_static(self, host: ClusterHost | OfflineHost, domain_id: PowerDomainId) -> None:
        """Follow the operator log on a node that sets no limits, until cancelled.

        Each round records whether a budget relies on this node: the node may hold shares in a
        ledger, or has a slot that expects a cap.
        """
        deps = self.deps
        rack_state = deps.rack_state
        while True:
            self._wakeup = trio.Event()
            rack_state.read_domain_configs(host, domain_id)
            removals = rack_state.last_removals() if deps.settings.is_observing else {}
            has_ledger = await deps.ledger_store.in_thread(
                deps.ledger_store.may_hold_shares, removals
            )
            # No budget is known although one is required, or the budget was removed.
            is_required = not has_ledger and self._hold.why_budget_required(host)
            if not rack_state.domain_configs and (rack_state.removed or is_required):
                await self._wait_for_budget(host)
                continue
            has_slot = any(
                slot.node_id == host.keys.identity.node_id and not slot.is_static
                for config in rack_state.domain_configs.values()
                for slot in config.slots
            )
            deps.record(budget=Budget.WATCHED, has_ledger=has_ledger, has_capped_slot=has_slot)
            await self._wakeup.wait()

    async def _wait_for_usable_ledger(self, error: str) -> None:
        """Hold the lowest limits until it is time to read the ledger again."""
        self.deps.record(budget=Budget.EXPECTED, ledger_error=error)
        with trio.move_on_after(READ_AGAIN_SECONDS):
            await self._hold_lowest(error)

    async def _hold_lowest(self, reason: str) -> None:
        """Enforce the lowest cap until cancelled, if the node may hold shares."""
        deps = self.deps
        local_id = None if self.host is None else self.host.keys.identity.node_id
        configs = deps.rack_state.domain_configs.values()
        may_hold_shares = bool(configs) or await deps.ledger_store.in_thread(
            deps.ledger_store.may_hold_shares
        )
        if may_hold_shares and not isinstance(self.hardware, NoPowerHardware):
            floor = None if local_id is None else floor_of(configs, local_id)
            await hold_lowest(self.hardware, floor, reason)
        await trio.sleep_forever()

    async def _govern(
        self,
        host: ClusterHost | OfflineHost,
        domain_id: PowerDomainId,
        ledger_states: Mapping[PowerDomainId, LedgerState],
        *,
        is_lost: bool,
    ) -> None:
        """Run one governor until it stops. `is_lost` means that an expected ledger is missing."""
        from esnode.power.node.governor import PowerGovernor

        assert not isinstance(self.hardware, NoPowerHardware)
        self._hold.forget()
        await self._discovery.check_gpu_count(self.hardware)
        store = self.deps.ledger_store
        if self.deps.settings.may_be_workstation:
            await store.in_thread(record_current_reserves, store.folder)
        await store.in_thread(record_budget_limits, store.folder, True)
        governor = PowerGovernor(
            self.deps,
            self.hardware,
            host,
            domain_id,
            ledger_states,
            may_create_ledger=not is_lost,
            weights=lambda: self._weights,
        )
        governor.power.continue_from(self._verified_ledgers)
        self._verified_ledgers.clear()
        self.governor = governor
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.deps.budget_marker.keep, self._marked_budget)
                nursery.start_soon(
                    self._persistence.keep_on, self.hardware, self.deps.read_boot_id()
                )
                await governor.run()
                self._verified_ledgers = governor.power.verified_ledgers()
                nursery.cancel_scope.cancel()
        finally:
            self.governor = None

    def _marked_budget(self) -> MarkedBudget | None:
        """Return what the budget marker should hold; None while no budget is enforced."""
        configs = self.deps.rack_state.domain_configs.values()
        if self.governor is None or not configs:
            return None
        return MarkedBudget.of(self.governor.identity, configs)

    async def _follow_operator_log(
        self,
        host: ClusterHost | OfflineHost,
        domain_id: PowerDomainId,
        *,
        until: Callable[[], bool],
    ) -> None:
        """Follow the operator log until a condition holds."""
        while True:
            await self._wakeup.wait()
            self._wakeup = trio.Event()
            self.deps.rack_state.read_domain_configs(host, domain_id)
            if until():
                return


def rack_domain(host: ClusterHost | OfflineHost) -> PowerDomainId:
    """Return the power domain of this node's rack."""
    return rack_domain_id(host.keys.identity.rack)
