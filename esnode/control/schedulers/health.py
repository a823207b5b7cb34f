"""Reads the node's conditions and the power headroom of its budgets, ignoring brief changes.

*Headroom* is spare power, classified as none, low or high. A *domain* is a rack, or a row or feed
above it, that has a power budget. The *gate* is the check of whether power control lets new jobs
start. Slurm runs that check in its prolog, before each job.
"""

from collections import Counter

from cluster.migration.causes import Cause
from cluster.power.units import PowerDomainId, watts_of
from cluster.status.conditions import KIND_TRAITS
from esnode.control.schedulers.decisions import Conditions, headroom_of
from esnode.control.schedulers.dependencies import SchedulerDependencies
from esnode.control.schedulers.model import Headroom
from esnode.jobs.cluster.service import drain_reason_of
from esnode.model.readings.snapshot import Snapshot
from esnode.power.node.controller import rack_domain
from esnode.power.node.readiness import power_gate_of
from esnode.telemetry.first_readings import unread_gpus

HEADROOM_POLLS = 4
REPORT_AGE_SECONDS_MAX = 60.0
_GPU_CAUSES: dict[str | None, str] = {
    traits.drain_cause: kind for kind, traits in KIND_TRAITS.items() if traits.excludes_gpus
}
"""The kind of condition behind each drain for a GPU problem."""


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
        config = self._deps.config
        monitor = self._deps.monitor
        now = self._deps.executor.now
        conditions = monitor.poll()
        present = {gpu.uuid for gpu in snapshot.gpus}
        decisions = [decision for decision in monitor.heat.decisions if decision.gpu in present]
        hot = {gpu: text for gpu, text in conditions.hot.items() if gpu in present}
        short_seconds = now - (conditions.short_since_seconds or now)
        drains = self._gpu_drains(snapshot, drain)
        operator_drain = drain_reason_of(monitor.peers)
        closed_gate = self._failed_prolog_check() if drain == Cause.GATE else conditions.closed_gate
        has_shortage_lasted = short_seconds > config.scheduler_shortage_duration
        self.conditions = Conditions(
            drains=drains,
            operator_drain=operator_drain,
            closed_gate=closed_gate,
            shortage=conditions.shortage_evidence if has_shortage_lasted else "",
            failing=conditions.failing,
            hot=hot,
            is_cool=bool(decisions) and all(decision.accepts_jobs for decision in decisions),
            gpu_count=len(snapshot.gpus),
        )
        # A new headroom replaces the old one only after the old one has been wrong for several
        # polls, so that a brief change causes no write to the scheduler.
        headroom = self._rack_headroom()
        has_lasted = now - self._headroom_true_at >= HEADROOM_POLLS * config.scheduler_interval
        if has_lasted or self.headroom in (None, headroom):
            self.headroom = headroom
            self._headroom_true_at = now

    def _gpu_drains(self, snapshot: Snapshot, drain: str) -> dict[Cause, str]:
        """Return the drains that GPU problems call for.

        A restarted agent keeps its drain until a reading shows that the cause has gone.

        `drain` is the cause of the node's present drain; empty if the node is not drained.
        """
        drains: dict[Cause, str] = {}
        for problem in self._deps.monitor.gpu_problems():
            cause = problem.traits.drain_cause
            if cause and (problem.is_confirmed or cause == drain):
                drains.setdefault(cause, problem.condition.text)
        read_gpus = [gpu for gpu in snapshot.gpus if gpu.reading]
        lacks_detail = drain == Cause.FABRIC and (
            any(gpu.detail is None for gpu in read_gpus) or bool(unread_gpus(snapshot))
        )
        if drain in _GPU_CAUSES and (not read_gpus or lacks_detail):
            parts = [gpu.uuid for gpu in snapshot.gpus] or [""]
            if not all(snapshot.ignored.covers(_GPU_CAUSES[drain], part) for part in parts):
                drains.setdefault(Cause(drain), "the GPUs have not been read yet")
        return drains

    def _failed_prolog_check(self) -> str:
        """End a drain only by the prolog's stricter check, or the prolog would drain again."""
        is_open, reason = power_gate_of(self._deps.monitor.power)
        return "" if is_open else reason

    def _rack_headroom(self) -> Headroom | None:
        """Classify the spare power of the tightest domain; None if the rack's is unknown."""
        power = self._deps.monitor.power
        if power.host is None:
            return None
        rack = rack_domain(power.host)
        rack_state = power.rack_state
        if (config := rack_state.domain_configs.get(rack)) is None:
            return None
        spare: Counter[PowerDomainId] = Counter()
        # Each report is a node's gossiped power state in one domain: its share and its demand.
        for (domain, _), report in rack_state.rows(power.now()).items():
            if domain in rack_state.domain_configs and report.age_seconds <= REPORT_AGE_SECONDS_MAX:
                domain_watts = rack_state.domain_configs[domain].version.watts
                allocated_watts = watts_of(report.row.shares, domain_watts)
                spare[domain] += allocated_watts - report.row.demand.demand_watts
        if rack not in spare:
            return None
        # New load must fit the rack and every domain above it.
        return headroom_of(min(spare.values()), config.budget_watts)
