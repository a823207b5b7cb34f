"""Executes the rack power core's effects, in order, on disk, network and hardware.

The *core* is `RackPower`, which decides the node's cap and does no I/O. Each call to it returns
*effects*: persist a ledger entry, send a message, set a cap. The core counts watts above the
*floor*, the part of the budget that is reserved for this node's slot.

Other terms:

- A *power domain* is anything with a budget, such as a rack or a row. Its nodes hold *shares* of
  that budget, and *trade* them: a node with too many transfers some to a peer.
- A *circuit* is the domain of one phase, PDU bank or busway line.
- An *observer* is a node in shadow mode, which predicts its cap but writes no limit.
- The *operator log* is the replicated log of signed commands, which sets all budgets.

A governor stops when its host stops, the machine reboots, its slot's floor changes, a budget is
removed or restored, its rack leaves a domain or returns, a new device is found, or a ledger is
reset; the next one starts from disk.

Invariant: stopping never raises a cap, whatever the cause.
"""

import itertools
import random
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

import trio

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.signatures import CachingVerifier
from cluster.base.structs import replace
from cluster.gossip.effects import Deliver
from cluster.gossip.messages import Application
from cluster.identity.keyring import Ed25519Verifier
from cluster.node.host import ClusterHost
from cluster.power.actuator import Actuator, GateClosed, GateOpened, HardwareRefused
from cluster.power.domain import row_of
from cluster.power.domain_ids import is_rack_domain
from cluster.power.effects import (
    Constraint,
    Effect,
    EmergencyChanged,
    EntryPersisted,
    PersistEntry,
    PowerAlarm,
    SendMessage,
    SetCap,
)
from cluster.power.equal_shares import static_watts
from cluster.power.freeze import Freeze, active_freezes, freeze_of
from cluster.power.ledger.messages import ClosingMessage, decode_message
from cluster.power.ledger.rack_report import RackReport
from cluster.power.ledger.state import LedgerState
from cluster.power.limit_schedule import RackLimit
from cluster.power.meter import MeteredDraw
from cluster.power.rack_power import RackPower
from cluster.power.units import PowerDomainId
from esnode.base.beat import next_snapshot
from esnode.model.codes import EventCode, EventMessage
from esnode.model.readings.snapshot import Snapshot
from esnode.power.enforce.cap_link import REBALANCE_SECONDS, CapLink
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.mode import NOT_SET, Budget
from esnode.power.node.dependencies import PowerDependencies, log
from esnode.power.node.handover import Handover
from esnode.power.plan.policy import CapPolicy
from esnode.power.rack.domain_draw import rack_reading
from esnode.power.rack.offline import OfflineHost
from esnode.power.rack.rack_state import Rows, floor_of
from esnode.power.rack.slots import slot_of
from esnode.power.rack.truncation import fit_message
from esnode.power.report.ledger_audit import describe_entry
from esnode.power.wiring.signed import required_domains

POWER_CHANNEL = 1
"""Application channel for power messages."""
_RACK_REPORT_CHANNEL = 2
"""Application channel for rack reports."""
POWER_CHANNELS = (POWER_CHANNEL, _RACK_REPORT_CHANNEL)
POLL_SECONDS = 0.2
"""The usual pause between two polls of the devices' limits. A steady load lengthens it."""
DECIDE_SECONDS = 0.4
"""Delay before rebalancing, so that the nodes of one job have all reported a change."""
COPY_SECONDS = 0.01
"""The interval between the redundant copies of a message."""
INBOX_MAX = 2000
"""The most peer messages that can be queued. Beyond it, the oldest are dropped."""
STEP_SECONDS_MIN = 0.001
"""The pause after each timer step, so that an overdue deadline cannot cause a busy loop."""
MAXIMUM_FACTOR = 1.25
"""Headroom in case uncapped load grows after the governor starts."""


class PowerGovernor:
    """One run of the rack power protocol on this node.

    `power` is the protocol core, and `actuator` its record of which cap the hardware has confirmed.
    A `CapLink` connects both to the devices. These tasks feed the core, and pass the resulting
    effects to `_execute_all`:

    - `_input_loop`: peer messages and changes of the operator log.
    - `_timer_loop`: the core's own deadlines.
    - `_enforce_cap`: the results of cap writes and polls.
    - The ledger store: entries that have become durable.

    The controller also calls `tick` every second, with telemetry and the peers' gossip. Executing
    an effect never blocks: disk and hardware effects are queued for their tasks.
    """

    def __init__(
        self,
        deps: PowerDependencies,
        hardware: CapWriter,
        host: ClusterHost | OfflineHost,
        domain_id: PowerDomainId,
        ledgers: Mapping[PowerDomainId, LedgerState],
        *,
        may_create_ledger: bool,
        weights: Callable[[], Mapping[str, int]] = dict,
    ) -> None:
        self._deps = deps
        self._host = host
        self._domain_id = domain_id
        self.identity = host.keys.identity
        self._node_id: NodeId = self.identity.node_id
        devices = hardware.devices
        floor = floor_of(deps.rack_state.domain_configs.values(), self._node_id)
        self._slot_floor = floor
        self._weights = weights
        self.freeze: Freeze | None = None
        self._handover = Handover(deps, devices)
        devices.set_policy(self._policy())  # the node's range depends on its floor
        self._domain_membership = (deps.rack_state.removed, deps.rack_state.readmitted)
        """The removed and readmitted domains at the start. A change needs a new governor."""
        self.floor_watts = devices.lowest_watts if floor is None else floor
        """AC watts. A node without a slot uses its lowest enforceable cap."""

        self._inbox: deque[Deliver] = deque(maxlen=INBOX_MAX)
        self._input_arrived = trio.Event()
        self._is_log_new = True
        self._deadline: float | None = None
        self._deadline_changed = trio.Event()
        self._cap_requested = trio.Event()
        self._scope = trio.CancelScope()
        self._nursery: trio.Nursery | None = None
        self._boot_id = deps.read_boot_id()

        now = deps.clock()
        self.actuator = Actuator(
            maximum_watts=max(0, round(MAXIMUM_FACTOR * devices.highest_watts) - self.floor_watts),
            is_gate_open=False,
            now=now,
            settle_seconds=devices.settle_seconds,
        )
        self.power = RackPower(
            own_id=self._node_id,
            rack_domain_id=domain_id,
            ledgers=ledgers,
            may_open=may_create_ledger,
            actuator=self.actuator,
            signer=host.keys.signer,
            verifier=CachingVerifier(Ed25519Verifier()),
            public_key_of=self._public_key_of,
            rng=random.Random(deps.rng.getrandbits(64)),
            decide_seconds=DECIDE_SECONDS,
            awaits_configs=True,  # the ledgers alone show no limit, fallback or other domain
            confirmations=deps.confirmations.of(deps.rack_state.domain_configs.values()),
        )
        self._link = CapLink(
            writer=hardware,
            power=self.power,
            actuator=self.actuator,
            floor_watts=self.floor_watts,
            clock=deps.clock,
            execute=self._execute_all,
            has_rebooted=self._has_rebooted,
            estimator=deps.demand_estimator,
            wake=lambda: self._cap_requested.set(),  # a lambda, because the event is replaced
            on_write=self._audit_write,
            has_disk_error=lambda: bool(deps.facts.disk_error),
        )
        self._read_freeze()

    def _circuits(self) -> list[PowerDomainId]:
        """Return the domains that this node must be in according to the signed wiring."""
        identity = self.identity
        log = self._host.peer.roster.log
        return required_domains(log, identity.rack, identity.name, identity.node_id)

    def _public_key_of(self, node_id: NodeId) -> bytes | None:
        identity = self._host.peer.roster.identity_of(node_id)
        return None if identity is None else identity.public_key

    async def run(self) -> None:
        """Run until cancelled or a restart is needed."""
        deps = self._deps
        now = self._deps.clock()
        deps.record(budget=Budget.GOVERNED, cap_problem=NOT_SET, floor_watts=self._slot_floor or 0)
        if position := slot_of(deps.rack_state.rack_config, self._node_id):
            rack, slot, _ = position
            holders = deps.rack_state.domain_configs[self._domain_id].holders
            option = "--floor" if self._node_id in holders else "--static"
            deps.record(slot_arguments=f"{rack} {slot} {option}")
        log.info("power_governed", rack=self._domain_id, floor_watts=self.floor_watts)
        with self._scope:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                try:
                    nursery.start_soon(deps.ledger_store.run, self._node_id, self._on_persisted)
                    self._execute_all(self.power.start(now))
                    self._restore_cuts(now)
                    await self._start_cap()
                    nursery.start_soon(self._enforce_cap)
                    nursery.start_soon(self._timer_loop)
                    nursery.start_soon(self._persist_confirmations)
                    await self._input_loop()
                finally:
                    self._nursery = None  # late callers must not start tasks

    def _restore_cuts(self, now: float) -> None:
        """Continue the last governor's emergency cuts, before any cap is chosen."""
        cuts_ppm = self._deps.cuts_ppm
        for domain_id, cut_ppm in list(cuts_ppm.items()):
            if not cut_ppm or domain_id not in self.power.domain_ids:
                del cuts_ppm[domain_id]
        self.power.restore_cuts(cuts_ppm, self._deps.overload_gaps_watts, now)

    async def _persist_confirmations(self) -> None:
        deps = self._deps
        while True:
            await next_snapshot(1.0)
            rows = deps.rack_state.rows(deps.clock())
            if deps.confirmations.update(deps.rack_state.domain_configs.values(), rows):
                await deps.ledger_store.in_thread(deps.confirmations.save, deps.ledger_store.folder)

    async def _start_cap(self) -> None:
        """Give the core the enforced cap and the configured node limit."""
        await self._link.start()
        self.constrain()

    def _read_freeze(self) -> None:
        """Reread from the operator log whether the rack is frozen, and apply that."""
        self.freeze = freeze_of(active_freezes(self._host.peer.roster.log), self.identity.rack)
        self._link.apply(self._policy())

    def _policy(self) -> CapPolicy:
        """Collect the inputs of the device planner from freezes, shadow mode and departure."""
        observers = self._handover.observers(self._host)
        return CapPolicy(
            is_frozen=self.freeze is not None,
            keeps_originals=self._handover.keeps_originals(observers),
            weights=self._weights(),
            slot_floor_watts=self._slot_floor,
            older_peers=self._deps.rack_state.older_peers(),
            may_pool=self._deps.rack_state.relays_pooled_draws(),
            observers=observers,
            is_leaving=self.freeze is None and self._deps.departure.is_leaving,
            is_vacant=self.freeze is None and self._deps.departure.is_vacant,
        )

    def cap_watts(self, now: float) -> float | None:
        """Return the most that the node can draw under its present limits; None if unknown."""
        in_force_watts = self.actuator.view(now).in_force_watts
        return None if in_force_watts is None else float(self.floor_watts + in_force_watts)

    def prepare_stop(self) -> None:
        """Lower the cap to one that may stay while the agent is down."""
        self._execute_all(self.power.prepare_stop(self._deps.clock()))

    def announce_departure(self) -> None:
        """Report the lower demand and start to return shares, without waiting for a tick."""
        self._link.apply(self._policy())
        self._link.report_demand()
        self._execute_all(self.power.trade_now(self._deps.clock()))

    def constrain(self) -> None:
        """Bound the cap by the node's own limit, a freeze, and a copy of this node."""
        bounds: list[tuple[int, str]] = []
        if self.freeze is not None:
            for domain_id, config in self._deps.rack_state.domain_configs.items():
                reason = f"frozen at its equal part of the budget of {domain_id}"
                portion = config.portions.of(self._node_id)
                bounds.append((portion.at_node(static_watts(config)), reason))
        if (limit_watts := self._deps.settings.limit_watts) is not None:
            watts = max(0, limit_watts - self.floor_watts)
            bounds.append((watts, "power_limit_watts of this node"))
        if contested := self._deps.facts.contested:
            bounds.append((0, contested))  # both machines would spend the same shares
        lowest = None
        if bounds:
            watts, reason = min(bounds)
            lowest = Constraint(watts=watts, reason=reason)
        self._execute_all(self.power.constrain(lowest, self._deps.clock()))

    def request_restart(self) -> None:
        """Stop this governor so that the controller starts a new one."""
        self._scope.cancel()

    def _on_persisted(self, domain_id: PowerDomainId, number: int) -> None:
        """Notify the core that a ledger entry is durable."""
        self._execute_all(self.power.confirm_persisted(domain_id, number, self._deps.clock()))

    async def _timer_loop(self) -> None:
        """Advance the core at each of its deadlines."""
        while True:
            self._deadline_changed = trio.Event()
            deadline = self.power.deadline()
            self._deadline = deadline
            now = self._deps.clock()
            if deadline is None or deadline > now:
                with trio.move_on_after(float("inf") if deadline is None else deadline - now):
                    await self._deadline_changed.wait()
                continue
            self._execute_all(self.power.advance(now))
            await trio.sleep(STEP_SECONDS_MIN)

    async def _enforce_cap(self) -> None:
        """Write requested caps and poll the hardware in between."""
        while True:
            # Slow polls fall on the half second, between two telemetry rounds.
            aligned_seconds = 1.0 - (trio.current_time() - 0.5) % 1.0
            longest_seconds = POLL_SECONDS + self._link.poll_delay_seconds
            wait_seconds = min(max(aligned_seconds, POLL_SECONDS), longest_seconds)
            with trio.move_on_after(wait_seconds):
                await self._cap_requested.wait()
            self._cap_requested = trio.Event()
            await self._link.step()

    def _audit_write(self, request: SetCap, before: int | None, after: int | None) -> None:
        self._deps.counts["cap_writes"] += 1
        self._deps.audit.add(
            "cap",
            reason=request.reason,
            asked_watts=self.floor_watts + request.watts,
            before_watts=before,
            in_force_watts=after,
        )

    def _has_rebooted(self) -> bool:
        """Stop the governor and return True if the machine's boot ID changed."""
        if self._deps.read_boot_id() == self._boot_id:
            return False
        self._deps.alarm("the node rebooted and lost its power limits")
        self._deps.record(cap_problem=NOT_SET)
        self._scope.cancel()
        return True

    def handle_message(self, delivered: Deliver) -> None:
        """Queue a power message from a peer."""
        self._inbox.append(delivered)
        self._input_arrived.set()

    def handle_newer_incarnation(self) -> None:
        """Handle a newer incarnation of this node in gossip: a clone or a state rollback."""
        self._deps.alarm(
            "peers have seen a newer incarnation of this node: its disk or memory was rolled "
            "back, or another machine is using its key; checking the ledger against peer records"
        )
        self._execute_all(self.power.recheck_rollback(self._deps.clock()))

    def handle_operator_log_change(self) -> None:
        """Schedule a reread of the operator log."""
        self._is_log_new = True
        self._input_arrived.set()

    async def _input_loop(self) -> None:
        """Apply operator log changes and queued peer messages, until cancelled."""
        while True:
            if self._is_log_new:
                self._is_log_new = False
                # A lower budget must not wait for the disk, so the log is applied twice: now, and
                # again once it is durable.
                self._apply_operator_log(is_durable=False)
                if self._nursery is not None:
                    self._nursery.start_soon(self._apply_persisted_records)
            while self._inbox:
                self._receive(self._inbox.popleft())
            await self._input_arrived.wait()
            self._input_arrived = trio.Event()

    def _apply_operator_log(self, *, is_durable: bool) -> None:
        """Pass the budgets, freezes and limits to the core.

        `is_durable` says that these records are on this node's disk. Only then may the core sign
        the closing statement that a node's retirement asks for.
        """
        rack_state = self._deps.rack_state
        rack_state.read_domain_configs(self._host, self._domain_id)
        floor = floor_of(rack_state.domain_configs.values(), self._node_id)
        membership = (rack_state.removed, rack_state.readmitted)
        if floor != self._slot_floor or membership != self._domain_membership:
            self._scope.cancel()  # restart with the new floor and the right ledgers
            return
        self._read_freeze()
        self.constrain()
        now = self._deps.clock()
        self.power.set_racks(rack_state.racks)
        limits, unix_seconds = self._unexpired_limits()
        self._execute_all(
            self.power.apply_configs(
                rack_state.domain_configs,
                now,
                are_kept=is_durable,
                circuits=self._circuits(),
                limits=limits,
                unix_seconds=unix_seconds,
            )
        )

    def _unexpired_limits(self) -> tuple[dict[PowerDomainId, list[RackLimit]], float]:
        """Return each domain's temporary limits and fallback, and the time by which they count."""
        unix_seconds, step_seconds = self._deps.rack_state.limit_clock.read()
        unexpired = {}
        for domain_id, signed_limits in self._deps.rack_state.domain_limits.items():
            # The enforcer restarts its grace period whenever a limit compares unequal.
            limits = [replace(limit, step_seconds=round(step_seconds)) for limit in signed_limits]
            unexpired[domain_id] = [limit for limit in limits if not limit.is_over(unix_seconds)]
        return unexpired, unix_seconds

    def _apply_temporary_limits(self) -> None:
        """Pass each domain's unexpired temporary limits to the core."""
        by_domain, unix_seconds = self._unexpired_limits()
        for domain_id, limits in by_domain.items():
            now = self._deps.clock()
            self._execute_all(
                self.power.apply_limits(limits, unix_seconds, now, domain_id=domain_id)
            )

    async def _apply_persisted_records(self) -> None:
        """Allow signing once the operator records are durable. Budgets apply without waiting."""
        host = self._host
        # `wait_persisted` returns the error of a failed write, and None after a successful one.
        if not isinstance(host, OfflineHost) and await host.wait_persisted() is not None:
            await trio.sleep(REBALANCE_SECONDS)  # write failed; budgets still apply
            self.handle_operator_log_change()
            return
        self._apply_operator_log(is_durable=True)  # before any other task can run

    def _receive(self, delivered: Deliver) -> None:
        try:
            domain_id, message = decode_message(delivered.message.payload)
        except Malformed:
            self._deps.counts["malformed"] += 1
            return
        row = row_of(message)
        now = self._deps.clock()
        with self._containing_errors(delivered.sender.short):
            # Only a node's own row counts as a report from that node.
            if row is not None and row.node_id == delivered.sender:
                self._deps.rack_state.handle_report(domain_id, row, now)
            self._execute_all(self.power.receive(delivered.sender, domain_id, message, now))
            if isinstance(message, RackReport):
                self._record_rack_report(delivered.sender, domain_id, message, now)

    def _record_rack_report(
        self, sender: NodeId, domain_id: PowerDomainId, report: RackReport, now: float
    ) -> None:
        """Store what the status and the measurement need from another rack's report."""
        rack_state = self._deps.rack_state
        roster = self._host.peer.roster
        nodes = self.power.reported_nodes(sender, domain_id, report)
        if nodes:
            rack_state.record_remote_meter(rack_state.racks[sender], report, now)
        for node in nodes:
            node_id = node.node_id
            identity = roster.identity_of(node.node_id)
            name = node_id.short if identity is None else identity.name
            row = self.power.row_of(domain_id, node_id)
            rows = [] if row is None else [(domain_id, row)]
            row_seconds = now - (self.power.row_age_seconds(domain_id, node_id, now) or 0.0)
            rack_state.record_remote(node_id, name, node.load, rows, row_seconds, now)

    @contextmanager
    def _containing_errors(self, sender: str) -> Iterator[None]:
        """Count and report handler errors, so that one message cannot crash every agent."""
        try:
            yield
        except Exception as error:
            self._deps.counts["faults"] += 1
            self._deps.alarm(
                f"dropped a power message from {sender} after an internal error: "
                f"{type(error).__name__}; report this as a bug"
            )
            log.exception("power_message_failed", sender=sender)

    def tick(self, snapshot: Snapshot, rows: Rows) -> None:
        """Process the latest snapshot and peer ledger rows. Called every second."""
        deps = self._deps
        now = self._deps.clock()
        self._link.apply(self._policy())
        self.power.record_members(deps.rack_state.maxima(), deps.rack_state.caps())
        self.power.record_draws(deps.rack_state.pooled_draws())
        for alarm in self._link.observe(snapshot):
            deps.alarm(alarm, is_standing=True)
        for domain_id, row in rows:
            with self._containing_errors(row.node_id.short):
                self._execute_all(self.power.handle_reports([(domain_id, row)], now))
        self._apply_temporary_limits()

        draws = deps.meters.metered_draws()
        rack_draw = draws.get(self._domain_id)
        for domain_id in deps.rack_state.domain_configs:
            self._report_domain_draw(domain_id, rack_draw, now)
        currents = deps.meters.overloads.currents
        rack_currents = currents.get(self._domain_id, ())
        self._execute_all(self.power.handle_metered_draw(rack_draw, now, currents=rack_currents))
        for domain_id in itertools.filterfalse(is_rack_domain, deps.rack_state.domain_configs):
            draw = draws.get(domain_id)
            self._execute_all(
                self.power.handle_metered_draw(
                    draw, now, domain_id=domain_id, currents=currents.get(domain_id, ())
                )
            )
        deps.overload_gaps_watts = self.power.overload_gaps_watts
        if not all(map(is_rack_domain, deps.rack_state.domain_configs)):
            self._execute_all(self.power.report_rack(deps.rack_state.loads(now), rack_draw, now))

    def _report_domain_draw(
        self, domain_id: PowerDomainId, metered: MeteredDraw | None, now: float
    ) -> None:
        """Pass the domain's measured draw to the core, if there is a reading."""
        reading = rack_reading(self._deps.rack_state, domain_id, self._node_id, now, metered)
        if reading is not None:
            self._execute_all(
                self.power.handle_summed_draw(domain_id, reading.watts, reading.age_seconds, now)
            )

    @property
    def meter_problem(self) -> str:
        """Why this node's own meter is unusable under a peak; empty if it has none."""
        meter = self._deps.demand_estimator.tracker.meter
        return meter.verdict.problem if meter.source and self._has_peak else ""

    @property
    def has_reading_gap(self) -> bool:
        """Whether the node's cap or its demand is unknown at the moment."""
        devices = self._link.writer.devices
        return (
            self.actuator.view(self._deps.clock()).in_force_watts is None
            or self._link.is_demand_withheld
            or devices.draws.newest_watts(devices.gpu_names) is None
        )

    @property
    def feedback_problem(self) -> str:
        """Which meter cannot be used under a peak, and why; otherwise empty."""
        problems = [f"the node meter {self.meter_problem}"] if self.meter_problem else []
        rack_meter = self._deps.meters.rack
        tracker = self._deps.demand_estimator.tracker
        # A rack meter in any other state has its own alarm.
        if self._has_peak and rack_meter and rack_meter.state.is_up and tracker.rack_meter_problem:
            problems.append(f"the rack meter {tracker.rack_meter_problem}")
        return ", and ".join(problems)

    @property
    def _has_peak(self) -> bool:
        return any(config.peak_watts for config in self._deps.rack_state.domain_configs.values())

    def _execute_all(self, effects: list[Effect]) -> None:
        """Execute effects in order, and wake the timer if the core's deadline has moved."""
        for effect in effects:
            self._execute(effect)
        if not self._deadline_changed.is_set() and self.power.deadline() != self._deadline:
            self._deadline_changed.set()

    def _execute(self, effect: Effect) -> None:
        deps = self._deps
        if isinstance(effect, EmergencyChanged):
            deps.cuts_ppm[effect.domain_id] = effect.cut_ppm
        match effect:
            case PersistEntry(domain_id=domain_id, number=number, entry=entry):
                deps.ledger_store.enqueue(domain_id, number, entry)
            case SendMessage():
                self._send(effect)
            case SetCap():
                self._link.request(effect)
            case PowerAlarm(line=line, is_listed=True):
                deps.alarm(line, is_standing=True)  # the domain's status lists it while it applies
            case EmergencyChanged(reason=reason, witness=witness) if witness is not None:
                report_effect(replace(effect, reason=self._with_node_name(reason, witness)), deps)
            case _:
                report_effect(effect, deps)

    def _with_node_name(self, reason: str, node_id: NodeId) -> str:
        """Replace a node's short ID with its name, which the protocol does not know."""
        identity = self._host.peer.roster.identity_of(node_id)
        return reason if identity is None else reason.replace(node_id.short, identity.name)

    def _send(self, effect: SendMessage) -> None:
        payload = fit_message(effect.domain_id, effect.message)
        if payload is None:
            self._deps.counts["too_large"] += 1
            if isinstance(effect.message, ClosingMessage):
                self._deps.alarm(
                    f"{effect.domain_id}: the closing statement does not fit into a datagram, so "
                    "the epoch cannot end; retire fewer nodes at a time, or report this as a bug"
                )
            return
        is_rack_report = isinstance(effect.message, RackReport)
        channel = _RACK_REPORT_CHANNEL if is_rack_report else POWER_CHANNEL
        message = Application(channel=channel, priority=0, payload=payload)
        self._send_once(effect.to, message)
        if self._nursery is not None:
            for copy in range(1, effect.copies):
                self._nursery.start_soon(self._send_later, copy, effect.to, message)

    async def _send_later(self, copy: int, to: tuple[NodeId, ...], message: Application) -> None:
        await trio.sleep(copy * COPY_SECONDS)
        self._send_once(to, message)

    def _send_once(self, to: tuple[NodeId, ...], message: Application) -> None:
        host = self._host
        if isinstance(host, OfflineHost):
            return  # the next governor resends required messages
        for node_id in to:
            host.submit(host.peer.send_application(node_id, message, host.now))
            self._deps.counts["sent"] += 1


def report_effect(effect: Effect, deps: PowerDependencies) -> None:
    """Count, audit and log an effect that needs no other action."""
    match effect:
        case EntryPersisted(domain_id=domain_id, entry=entry):
            deps.counts[type(entry).__name__] += 1
            if (described := describe_entry(entry)) is not None:
                kind, fields = described
                deps.audit.add(kind, currency=domain_id, **fields)
        case EmergencyChanged(domain_id=domain_id, cut_ppm=cut_ppm, reason=reason):
            deps.counts["emergencies"] += 1
            log.warning("power_emergency", currency=domain_id, cut_ppm=cut_ppm, detail=reason)
            deps.audit.add("emergency", currency=domain_id, cut_ppm=cut_ppm, reason=reason)
            percent = f"{cut_ppm / 10_000:.1f}"
            text = f"{domain_id}: emergency power throttle is now {percent}%: {reason}"
            deps.notify(EventMessage(text, EventCode.THROTTLE_CHANGED, f"{domain_id} {percent}"))
        case PowerAlarm(line=line):
            deps.alarm(line)
        case GateOpened():
            deps.record(budget=Budget.GOVERNED, cap_problem="")
            deps.audit.add("gate", is_open=True)
        case GateClosed(reason=reason):
            deps.record(budget=Budget.GOVERNED, cap_problem=reason)
            deps.audit.add("gate", is_open=False, reason=reason)
        case HardwareRefused(wanted_watts=target_watts, in_force_watts=in_force):
            deps.counts["refusals"] += 1
            deps.audit.add("refused", wanted_watts=target_watts, in_force_watts=in_force)
            log.warning("power_refused", wanted_watts=target_watts, in_force_watts=in_force)
        case _:
            pass
