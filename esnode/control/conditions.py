"""Maintains the node's one list of conditions, and derives the inputs of migrations and drains.

A *condition* is a named state of the node, such as an overheating GPU. A *trigger* is a condition
that moves jobs or drains the node. Unknown readings never trigger a migration.

The *gate* says whether the node's power state allows work to start. The *timeline* is the node's
event log. A *power brake* is a hardware signal, for example from a power supply, that slows the
GPUs.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import field
from itertools import chain

from cluster.base.structs import dataclass, replace
from cluster.migration.causes import Cause
from cluster.migration.policy import NodeConditions
from cluster.power.domain_ids import domain_argument, rack_domain_id
from cluster.power.regulator import BudgetControl
from cluster.status.conditions import GATE_CLOSED_PREFIX, KIND_TRAITS, Condition, ConditionKind
from cluster.status.gpu_facts import GpuFacts
from esnode.base.clock import unix_seconds
from esnode.control.cooling.monitor import ThermalMonitor
from esnode.control.gpu_recoveries import GpuRecoveries
from esnode.control.hardware_conditions import braked_gpus
from esnode.control.status_conditions import gpu_names
from esnode.federation.peers import PeerAccess
from esnode.jobs.cluster.evacuation.gpu_drains import gpu_drain_reasons
from esnode.jobs.cluster.service import MOVING, why_closed
from esnode.jobs.manager import WorkloadManager
from esnode.model.codes import EventCode, EventMessage
from esnode.model.power_states import SlotState
from esnode.model.readings.clock_causes import is_brake_only
from esnode.model.readings.gpu_labels import with_gpu_named
from esnode.model.readings.ignoring.entries import IgnoredConditions
from esnode.power.node.controller import PowerController
from esnode.power.node.held_back import unmet_demand
from esnode.power.node.view import power_status_of
from esnode.power.report.status_rack import describe_domain
from esnode.telemetry.gpu_problems import GpuProblem, gpu_problems

_GAP_SECONDS_MAX = 60.0
"""A shortage outlasts a gap in the readings of up to this long."""
GATE_SECONDS = 10.0
"""The gate also closes briefly while a new cap settles."""
_HEAT_KINDS = (ConditionKind.OVERHEATING, ConditionKind.THERMAL_SLOWDOWN)
_UNINTENDED_CAPS = (ConditionKind.POWER_QUARANTINED, ConditionKind.POWER_GATE_CLOSED)
"""These hold the GPUs at limits that no operator intended."""
_ANNOUNCED: dict[str, tuple[EventCode, EventCode, str]] = {
    ConditionKind.RACK_OVER_BUDGET: (
        EventCode.OVERLOAD_BEGAN,
        EventCode.OVERLOAD_ENDED,
        "overload ended: reported draw is within the budget or peak",
    ),
    ConditionKind.POWER_CAP_IGNORED: (
        EventCode.CAP_IGNORED,
        EventCode.CAP_OBEYED,
        "The node no longer exceeds its cap in an overloaded rack",
    ),
    ConditionKind.POWER_GATE_CLOSED: (
        EventCode.GATE_CLOSED,
        EventCode.GATE_OPENED,
        "The power gate is open again",
    ),
    ConditionKind.POWER_BUDGET_EXCEEDED: (
        EventCode.BUDGET_EXCEEDED,
        EventCode.BUDGET_MET,
        "The node no longer exceeds its continuous budget",
    ),
}
"""Conditions on the timeline: the codes of the start and the end, and the end's text."""
_SLOT_FAULTS: dict[str, str] = {
    SlotState.REFUSING: "ignores its cap",
    SlotState.MISSING: "enforces no cap",
    SlotState.SILENT: "is not reporting",
    SlotState.UNREAD: "cannot read its cap",
}


@dataclass(slots=True, kw_only=True, eq=False)
class ConditionMonitor:
    """Maintains the list from which status, gossip and metrics are derived.

    The daemon passes the other components' conditions to `update` on each tick. The monitor adds
    the triggers, and puts the start and end of each notable condition on the timeline. The
    migration policy calls `poll`, and the scheduler `unusable_gpus`.
    """

    peers: PeerAccess
    """The other nodes to which a job could move, and this node's drain state."""
    heat: ThermalMonitor
    power: PowerController
    work: WorkloadManager
    clock: Callable[[], float]
    conditions: tuple[Condition, ...] = ()
    """Most severe first, then in the order of their kinds."""
    emit: Callable[[str], None] = lambda line: None
    """Adds a power event to the timeline."""
    emit_hardware: Callable[[str, str], None] = lambda kind, line: None
    """Adds an event of the given kind to the timeline."""
    _announced_faults: dict[tuple[str, str], Condition] = field(default_factory=dict)
    """The text of each hardware condition on the timeline, by kind and subject."""
    _recoveries: GpuRecoveries = field(default_factory=GpuRecoveries)
    _announced: list[str] = field(default_factory=list)
    """The kinds of the power conditions on the timeline."""
    _short_since: float | None = field(default=None)
    """Since when the node's cap has been well below its demand; None while it is not."""
    _last_shortfall: tuple[float, tuple[int, int]] | None = field(default=None)
    """When the present shortage was last seen, and its demand and cap."""
    _gate_closed_since: float | None = field(default=None)
    """Since when a budget has kept work from starting; None while it does not."""

    def update(
        self, reported: Iterable[Condition], ignored: IgnoredConditions | None = None
    ) -> None:
        """Replace the list, keeping the start time of each condition that continues.

        Adds the monitor's own conditions, and turns the `ignored` ones into notices. If `reported`
        raises, what it has yielded is kept.
        """
        ignored = ignored or IgnoredConditions()
        since = {(old.kind, old.subject): old.since_unix_seconds for old in self.conditions}
        now = int(unix_seconds())
        names = gpu_names(self.work.snapshot) if self.work.snapshot else {}
        current = {}
        newly_ignored = {}  # several sources can report one fault
        try:
            for condition in chain(reported, self._triggers()):
                named = with_gpu_named(condition, names)
                new = replace(ignored.applied_to(named), gpu=self._gpu_facts(named))
                key = new.kind, new.subject
                if new.kind != named.kind and (named.kind, named.subject) in since:
                    newly_ignored[named.kind, named.subject] = named
                first = since.get(key, new.since_unix_seconds or now)
                current[key] = replace(new, since_unix_seconds=first)
        finally:
            # "Power-capped as intended" would be false under a cap that no operator intended.
            if any((kind, "") in current for kind in _UNINTENDED_CAPS):
                current.pop((ConditionKind.POWER_CAPPED, ""), None)
            # The node's own power brake condition replaces those of its GPUs.
            if (ConditionKind.POWER_BRAKE, "") in current:
                current = {
                    key: condition
                    for key, condition in current.items()
                    if not is_brake_only(condition.kind, condition.text)
                }
            self.conditions = tuple(sorted(current.values(), key=_importance))
        self._announce_changes()  # not after a failure, which would look like a recovery
        self._announce_ignored(newly_ignored.values())
        self._announce_faults(ignored)
        self._announce_recoveries()

    def _gpu_facts(self, condition: Condition) -> GpuFacts | None:
        """Return the typed fields of a condition whose subject is a GPU."""
        snapshot = self.work.snapshot
        uuid = condition.subject
        if not (snapshot and uuid):
            return None
        gpu = next((gpu for gpu in snapshot.gpus if gpu.uuid == uuid), None)
        if gpu is None or gpu.index is None:
            return None
        facts = GpuFacts(gpu.index)
        if condition.kind == ConditionKind.GPU_FAULT:
            xids = (fault.xid for fault in snapshot.faults if fault.gpu == uuid)
            return facts._replace(xid=next(xids, None))
        if condition.kind == ConditionKind.GPU_TOO_HOT:
            states = (state for state in self.heat.decisions if state.gpu == uuid)
            return facts._replace(is_cooling=any(state.is_cooling for state in states))
        celsius = gpu.reading.temperature_celsius if gpu.reading else None
        if condition.kind in _HEAT_KINDS and celsius is not None:
            return facts._replace(celsius=max(0, round(celsius)))
        return facts

    def _announce_recoveries(self) -> None:
        gpus = self.work.snapshot.gpus if self.work.snapshot else ()
        for text in self._recoveries.cooled(self.heat.decisions):
            self.emit_hardware("heat", EventMessage(text, EventCode.GPU_RECOVERED))
        for text in self._recoveries.returned(gpus):
            self.emit_hardware("gpu", EventMessage(text, EventCode.GPU_RECOVERED))

    def _announce_ignored(self, conditions: Iterable[Condition]) -> None:
        """Say that conditions are now ignored, unless `_announce_faults` will say so."""
        for condition in conditions:
            if (condition.kind, condition.subject) not in self._announced_faults:
                fault = condition.symptom or condition.text
                message = EventMessage(f"Now ignored: {fault}", EventCode.FAULT_ENDED)
                self.emit_hardware(KIND_TRAITS[condition.kind].event_kind or "alarm", message)

    def _announce_faults(self, ignored: IgnoredConditions) -> None:
        """Put the start and the end of hardware conditions on the timeline."""
        before = self._announced_faults
        # The event watch announces the other GPU faults.
        from_readings = {
            problem.condition.subject
            for problem in self.gpu_problems()
            if not problem.is_from_event
        }
        active = {
            (condition.kind, condition.subject): condition
            for condition in self.conditions
            if KIND_TRAITS[condition.kind].event_kind
            and (condition.kind != ConditionKind.GPU_FAULT or condition.subject in from_readings)
        }
        self._announced_faults = active
        for key in sorted(before.keys() ^ active.keys()):
            if key in active:
                message = EventMessage(active[key].text, EventCode.FAULT_BEGAN)
            else:
                fault = before[key].symptom or before[key].text
                end = "Now ignored" if ignored.is_notice(*key) else "No longer reported"
                message = EventMessage(f"{end}: {fault}", EventCode.FAULT_ENDED)
            kind, _ = key
            self.emit_hardware(KIND_TRAITS[kind].event_kind, message)

    def _announce_changes(self) -> None:
        """Put the start and the end of power conditions on the timeline."""
        active = {
            condition.kind: condition.text
            for condition in self.conditions
            if condition.kind in _ANNOUNCED
        }
        changes = [kind for kind in self._announced if kind not in active]
        changes += [kind for kind in active if kind not in self._announced]
        self._announced = list(active)
        for kind in changes:
            began, ended, end_text = _ANNOUNCED[kind]
            code, text = (began, active[kind]) if kind in active else (ended, end_text)
            domain = None
            if kind == ConditionKind.RACK_OVER_BUDGET and (node := self.peers.own()):
                domain = rack_domain_id(node.rack)
                text = f"{domain}: {text}"
            self.emit(EventMessage(text, code, domain))

    def poll(self) -> NodeConditions:
        """Return the inputs of migrations and drains. Reads afresh, so it is never outdated."""
        messages: dict[Cause, dict[str, str]] = defaultdict(dict)
        for condition in self._triggers():
            traits = KIND_TRAITS[condition.kind]
            if cause := traits.migration_cause or traits.drain_cause:
                messages[cause][condition.subject] = condition.message
        local_node = self.peers.own()
        rack_peers = [
            peer for peer in self.peers.others() if local_node and peer.rack == local_node.rack
        ]
        drained = gpu_drain_reasons(self.peers)
        names = gpu_names(self.work.snapshot) if drained and self.work.snapshot else {}
        return NodeConditions(
            drain_reason=why_closed(self.peers),
            drained_gpus={
                uuid: f"GPU {names.get(uuid, uuid)} is being drained: {reason}"
                for uuid, reason in drained.items()
            },
            failing=messages[Cause.FAULT],
            hot=messages[Cause.HEAT],
            short_since_seconds=self._short_since,
            shortage_evidence=messages[Cause.SHORTAGE].get("", ""),
            closed_gate=messages[Cause.GATE].get("", ""),
            steady_seconds=self.peers.steady_seconds(),
            why_unable=self.peers.why_not_now(),
            peers_migrating_count=sum(
                1 for peer in rack_peers if peer.state and MOVING in peer.state.flags
            ),
        )

    def gpu_problems(self) -> list[GpuProblem]:
        """Return the problems that telemetry shows, and a power brake."""
        snapshot = self.work.snapshot
        if snapshot is None:
            return []
        problems = gpu_problems(snapshot)
        kind = ConditionKind.POWER_BRAKE
        if braked := [
            gpu for gpu in braked_gpus(snapshot) if not snapshot.ignored.covers(kind, gpu)
        ]:
            lasting = [condition for condition in self.conditions if condition.kind == kind]
            problems.append(
                GpuProblem(
                    condition=lasting[0] if lasting else Condition.of(kind),
                    gpus=tuple(braked) if lasting else (),  # a brief brake keeps no job away
                    reason="power brake",
                    is_confirmed=bool(lasting),
                )
            )
        return problems

    def unusable_gpus(self) -> dict[str, str]:
        """Return the GPUs that a problem closes to new jobs, with the first reason."""
        return {
            gpu: problem.reason
            for problem in reversed(self.gpu_problems())
            if problem.traits.excludes_gpus
            for gpu in problem.gpus
        }

    def _triggers(self) -> Iterator[Condition]:
        """Yield the conditions that move jobs or drain the node."""
        snapshot = self.work.snapshot
        gate = self.power.gate
        now = self.clock()
        # Use indices, because schedulers show only the start of a reason.
        names = {} if snapshot is None else gpu_names(snapshot)
        for problem in self.gpu_problems():
            if problem.is_confirmed and problem.traits.migration_cause:
                yield problem.condition
        for state in self.heat.decisions:
            # The thermal state of a removed or replaced GPU never changes again.
            if state.must_drain and (snapshot is None or state.gpu in names):
                name = names.get(state.gpu, state.gpu)
                level = (
                    f"cooling down, was {state.state_name}"
                    if state.is_cooling
                    else state.state_name
                )
                message = f"GPU {name} is {level}: {'; '.join(state.details[:1])}"
                yield Condition.of(ConditionKind.GPU_TOO_HOT, message, state.gpu)

        shortfall = self._shortfall_through_gaps(now)
        self._short_since = _since(self._short_since, now, holds=shortfall is not None)
        if shortfall is not None:
            demand_watts, cap_watts = shortfall
            message = f"power-capped: demand {demand_watts} W, cap {cap_watts} W"
            yield Condition.of(ConditionKind.POWER_SHORTAGE, message)

        is_closed = not gate.is_open and gate.is_governed
        since = _since(self._gate_closed_since, now, holds=is_closed)
        self._gate_closed_since = since
        if since is not None and now - since >= GATE_SECONDS:
            message = GATE_CLOSED_PREFIX + gate.reason
            for uuid, name in names.items():
                message = message.replace(f"{uuid}:", f"GPU {name}:")
            yield Condition.of(ConditionKind.POWER_GATE_CLOSED, message)
        yield from self._budget_conditions()

    def _budget_conditions(self) -> Iterator[Condition]:
        """Yield what keeps the node from using its part of a budget."""
        governor = self.power.governor
        if governor is None:
            return
        faults = dict.fromkeys(governor.power.outdated, "an old copy, according to a peer")
        faults |= dict.fromkeys(governor.power.quarantined, "quarantined")
        for domain_id, fault in faults.items():
            message = (
                f"Held at its floor, because its power ledger is {fault}: run `esnode power "
                f"reset {domain_argument(domain_id)}`"
            )
            yield Condition.of(ConditionKind.POWER_QUARANTINED, message)
        if governor.power.budget_control(self.power.now()) is BudgetControl.EXCEEDED:
            message = f"The continuous budget cannot be kept: {self._why_exceeded()}"
            yield Condition.of(ConditionKind.POWER_BUDGET_EXCEEDED, message)
        if governor.feedback_problem:
            message = f"The peak may gain less: {governor.feedback_problem}"
            yield Condition.of(ConditionKind.POWER_METER_UNUSABLE, message)

    def _why_exceeded(self) -> str:
        """Name the nodes that peers must count at their full share, or else those that overdraw."""
        config = self.power.rack_state.rack_config
        status = power_status_of(self.power)
        slots = describe_domain(status, config.domain_id)["slots"] if config else []
        named = [(slot["node"] or slot["slot"], slot) for slot in slots]
        causes = [
            f"{name} {_SLOT_FAULTS[slot['state']]}"
            for name, slot in named
            if slot["state"] in _SLOT_FAULTS
        ]
        exceeding = [
            name for name, slot in named if slot["budget_control"] == BudgetControl.EXCEEDED
        ]
        return "; ".join(causes) or f"{', '.join(exceeding) or status.node} cannot draw less"

    def _shortfall_through_gaps(self, now: float) -> tuple[int, int] | None:
        """Return the present shortfall or, while the readings cannot tell, the last one."""
        governor = self.power.governor
        if shortfall := unmet_demand(self.power):
            self._last_shortfall = now, shortfall
        elif self._last_shortfall:
            seen_at, _ = self._last_shortfall
            if governor is None or not governor.has_reading_gap or now - seen_at > _GAP_SECONDS_MAX:
                self._last_shortfall = None
        return self._last_shortfall[1] if self._last_shortfall else None


def _importance(condition: Condition) -> tuple[int, int]:
    return condition.rank, list(KIND_TRAITS).index(condition.kind)


def _since(before: float | None, now: float, *, holds: bool) -> float | None:
    """Return since when a condition has held, given the previous answer; None if it does not."""
    if not holds:
        return None
    return now if before is None else before
