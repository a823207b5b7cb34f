"""Join, crash, power loss, restart and idle scenarios."""

from cluster.base.members import MemberState
from simulations import faults
from simulations.harness import ScenarioContext
from simulations.node import Node
from simulations.observations import AllSee

SILENT_FIRST_SECONDS_MIN = 5.5
"""A silent host must not be marked failed sooner, since it may only be paused."""


def mass_join(stage: ScenarioContext) -> None:
    """All nodes start within 0.1 s and join through one seed."""
    fleet = stage.build()

    fleet.start_all()
    limit = 3.0 if stage.count <= 100 else 30.0
    elapsed = stage.demand("views converge", AllSee(fleet, fleet.nodes), within_seconds=limit)

    stage.measure(all_see_all_seconds=elapsed)
    stage.measure(sent_bytes_per_node=sum(node.sent_bytes for node in fleet.nodes) / stage.count)
    stage.traffic(5.0)


def crash(stage: ScenarioContext) -> None:
    """One host goes silent; then a process crashes on a host that stays up."""
    stage.settle()
    silent, refused = stage.pick(2) if stage.count > 2 else stage.pick(1) * 2

    _crash_and_measure(stage, [silent], "silent", is_host_up=False, within_seconds=12.0)
    if stage.count > 2:
        _crash_and_measure(stage, [refused], "refused", is_host_up=True, within_seconds=6.0)


def rack_power_loss(stage: ScenarioContext) -> None:
    """20% of nodes lose power and recover; then their processes are killed."""
    fleet = stage.settle()
    dark = fleet.nodes[-max(1, stage.count // 5) :]

    for word, is_host_up, limit in (("dark", False, 9.0), ("killed", True, 5.0)):
        _crash_and_measure(stage, dark, word, is_host_up=is_host_up, within_seconds=limit)
        for node in dark:
            fleet.start(node)
        elapsed = stage.demand("views converge", AllSee(fleet, fleet.nodes), within_seconds=10.0)
        stage.checkers.vouch(*dark)
        fleet.run_for(8.0)
        stage.measure(**{f"{word}_back_seconds": elapsed})


def rolling_restart(stage: ScenarioContext) -> None:
    """Nodes restart in turn with 0.5 s of downtime, as in an upgrade."""
    fleet = stage.settle()
    started_at = fleet.now
    at_once = max(1, stage.count // 50)

    for first in range(0, stage.count, at_once):
        batch = fleet.nodes[first : first + at_once]
        stage.checkers.excuse(*batch)
        for node in batch:
            faults.crash(node, is_host_up=True)
        fleet.run_for(0.5)
        for node in batch:
            fleet.start(node, [other for other in fleet.nodes[:3] if other not in batch])
        fleet.run_for(1.0)
        stage.checkers.vouch(*batch)
    elapsed = stage.demand("views converge", AllSee(fleet, fleet.nodes), within_seconds=10.0)

    failed = stage.count_changes(MemberState.FAILED, started_at)
    stage.require(failed == 0, f"0.5 s restarts caused {failed} false failures")
    stage.measure(
        failed_total=failed,
        all_see_all_seconds=elapsed,
        epoch_min=min(node.epoch for node in fleet.nodes),
        suspicions_total=stage.count_changes(MemberState.SUSPECT, started_at),
    )


def idle(stage: ScenarioContext) -> None:
    """Measure membership traffic for 60 s without faults or state gossip."""
    fleet = stage.settle(has_states=False)
    started_at = fleet.now

    stage.traffic(60.0)

    suspicions = stage.count_changes(MemberState.SUSPECT, started_at)
    stage.require(suspicions == 0, f"{suspicions} suspicions in an idle cluster")
    stage.measure(suspicions_total=suspicions)


def _crash_and_measure(
    context: ScenarioContext,
    victims: list[Node],
    label: str,
    *,
    is_host_up: bool,
    within_seconds: float,
) -> None:
    fleet = context.fleet
    started_at = fleet.now
    observers = [node for node in context.others(*victims) if node.core is not None]

    context.checkers.excuse(*victims)
    for node in victims:
        faults.crash(node, is_host_up=is_host_up)
    context.demand(
        f"all nodes detect {len(victims)} failures ({label})",
        _AllMarkedFailed(context, observers, victims),
        within_seconds=within_seconds,
    )
    fleet.run_for(1.0)

    suspect, _, _ = context.first_and_last(MemberState.SUSPECT, victims, started_at)
    first, last, _ = context.first_and_last(MemberState.FAILED, victims, started_at)
    if not is_host_up and first is not None:
        context.require(
            first >= SILENT_FIRST_SECONDS_MIN,
            f"silent host marked failed after {first:.2f} s; minimum {SILENT_FIRST_SECONDS_MIN} s",
        )
    context.measure(
        **{
            f"{label}_first_suspect_seconds": suspect,
            f"{label}_first_failed_seconds": first,
            f"{label}_all_failed_seconds": last,
        }
    )


class _AllMarkedFailed:
    """Predicate: all observers have marked all victims as failed."""

    def __init__(
        self, context: ScenarioContext, observers: list[Node], victims: list[Node]
    ) -> None:
        self._fleet = context.fleet
        self._pairs = [(node, other.node_id) for node in observers for other in victims]
        self._changes_total = -1

    def __call__(self) -> bool:
        if self._fleet.changes_total == self._changes_total:
            return False
        self._changes_total = self._fleet.changes_total
        while self._pairs:
            observer, victim = self._pairs[-1]
            if observer.knows_of(victim) is not MemberState.FAILED:
                return False
            self._pairs.pop()
        return True
