"""Reads the node's conditions and the power headroom of its budgets, ignoring brief changes."""

from collections import Counter

from cluster.rack.conditions import ConditionKind
from cluster.rack.migration.causes import Cause
from cluster.rack.units import PowerDomainId, watts_of
from esnode.control._hardware_conditions import braked_gpus
from esnode.migration.service import drain_reason_of
from esnode.power.admin.gate_check import evaluate_gate
from esnode.power.controller import rack_domain
from esnode.power.report.status_rack import describe_power
from esnode.power.view import power_status_of
from esnode.readings.snapshot import Snapshot
from esnode.schedulers.decisions import Conditions, headroom_of
from esnode.schedulers.dependencies import SchedulerDependencies
from esnode.schedulers.model import Headroom
from esnode.telemetry._pending_recovery import driver_mismatch

HEADROOM_POLLS = 4
REPORT_AGE_SECONDS_MAX = 60.0


class NodeHealth:
    """The inputs of the decisions, updated on each tick."""

    def __init__(self, deps: SchedulerDependencies) -> None:
        self._deps = deps
        self.conditions = Conditions()
        self.headroom: Headroom | None = None
        """None if the rack has no budget."""
        self._headroom_true_at = deps.executor.now

    def observe(self, snapshot: Snapshot, drain: str) -> None:
        """Update `conditions` and `headroom`. `drain` is the cause of the present drain."""
        config, monitor, now = self._deps.config, self._deps.monitor, self._deps.executor.now
        conditions, present = monitor.poll(), {gpu.uuid for gpu in snapshot.gpus}
        decisions = [decision for decision in monitor.heat.decisions if decision.gpu in present]
        hot = {gpu: text for gpu, text in conditions.hot.items() if gpu in present}
        short_seconds = now - (conditions.short_since_seconds or now)
        mismatch = driver_mismatch(snapshot)
        brakes = (one.text for one in monitor.conditions if one.kind == ConditionKind.POWER_BRAKE)
        brake, is_read = next(brakes, ""), any(gpu.reading for gpu in snapshot.gpus)
        # A restarted agent keeps its drain until a reading shows that the cause has gone.
        if drain == Cause.DRIVER and not is_read:
            mismatch = mismatch or "no GPU has been read yet"
        if drain == Cause.BRAKE and (braked_gpus(snapshot) or not is_read):
            brake = brake or "the power brake is not known to be released"
        self.conditions = Conditions(
            driver_mismatch=mismatch,
            power_brake=brake,
            operator_drain=drain_reason_of(monitor.peers),
            closed_gate=self._failed_prolog_check()
            if drain == Cause.GATE
            else conditions.closed_gate,
            shortage=conditions.short_line
            if short_seconds > config.scheduler_shortage_duration
            else "",
            failing=conditions.failing,
            hot=hot,
            is_cool=bool(decisions) and all(decision.is_taking_work for decision in decisions),
            gpu_count=len(snapshot.gpus),
        )
        headroom = self._rack_headroom()
        has_lasted = now - self._headroom_true_at >= HEADROOM_POLLS * config.scheduler_interval
        if has_lasted or self.headroom in (None, headroom):
            self.headroom, self._headroom_true_at = headroom, now

    def _failed_prolog_check(self) -> str:
        """End a drain only by the prolog's stricter check, or the prolog would drain again."""
        is_open, reason = evaluate_gate(describe_power(power_status_of(self._deps.monitor.power)))
        return "" if is_open else reason

    def _rack_headroom(self) -> Headroom | None:
        power = self._deps.monitor.power
        if power.host is None:
            return None
        rack, rack_state = rack_domain(power.host), power.deps.rack_state
        if (config := rack_state.charters.get(rack)) is None:
            return None
        spare: Counter[PowerDomainId] = Counter()
        for (domain, _), report in rack_state.rows(power.deps.clock()).items():
            if domain in rack_state.charters and report.age_seconds <= REPORT_AGE_SECONDS_MAX:
                held = watts_of(report.row.shares, rack_state.charters[domain].version.watts)
                spare[domain] += held - report.row.demand.demand_watts
        # New load must fit the rack and every domain above it.
        return headroom_of(min(spare.values()), config.budget_watts) if rack in spare else None
