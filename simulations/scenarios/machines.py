"""Scenarios with paused, flapping or slow hosts on a healthy network."""

from cluster.base.members import MemberState
from simulations import faults
from simulations.harness import ScenarioContext
from simulations.node import Node
from simulations.observations import AllSee, status_of
from simulations.streams import joining_work

_WORK_SECONDS = (0.02, 0.14)
"""Processing time per datagram on a slow host; a healthy host takes under 1 ms."""

_CROWDED_SECONDS = 0.0025
"""Processing time per datagram on a shared host; 0.5 ms was measured on an idle one."""
_CORES_COUNT = 2
_OVERLOAD_RATIO = 5.0


def pauses(stage: ScenarioContext) -> None:
    """10% of nodes pause for 5, 10 and 20 s, as with SIGSTOP."""
    fleet = stage.settle()

    for seconds in (5, 10, 20):
        paused = stage.share(0.1)
        started_at = fleet.now
        stage.checkers.excuse(*paused)
        for node in paused:
            faults.pause(node)
        fleet.run_for(float(seconds))
        for node in paused:
            faults.resume(fleet, node)
        within = 0.5 if seconds <= 5 else 2.0
        elapsed = stage.demand("views converge", AllSee(fleet, fleet.nodes), within_seconds=within)
        fleet.run_for(7.0)
        stage.checkers.vouch(*paused)
        failed = stage.count_changes(MemberState.FAILED, started_at)
        stage.require(seconds > 5 or failed == 0, f"a 5 s pause caused {failed} false failures")
        accused = _count_false_suspicions(stage, started_at, paused)
        stage.require(accused == 0, f"{accused} healthy nodes were suspected")
        stage.measure(
            **{
                f"pause_{seconds}_s_failed_total": failed,
                f"pause_{seconds}_s_healthy_suspected_total": accused,
                f"pause_{seconds}_s_healed_seconds": elapsed,
            }
        )


def flapping(stage: ScenarioContext) -> None:
    """10% of nodes repeatedly run for 0.5 s and pause for 4 s."""
    fleet = stage.settle()
    bad = stage.share(0.1)
    observer = stage.others(*bad)[0]
    started_at = fleet.now
    shown: list[MemberState | None] = []

    stage.checkers.excuse(*bad)
    for turn in range(8):
        for node in bad:
            faults.pause(node)
        fleet.run_for(4.0)
        for node in bad:
            faults.resume(fleet, node)
        fleet.run_for(0.5)
        if turn >= 3:
            shown.extend(status_of(fleet, observer, node) for node in bad)
    failed = stage.count_changes(MemberState.FAILED, started_at)
    well = sum(status is MemberState.ALIVE for status in shown)
    stage.require(well == 0, f"flapping nodes listed as alive in {well} of {len(shown)} samples")
    recovered = stage.demand(
        "flapping nodes recover", _LooksWell(stage, observer, bad), within_seconds=240.0
    )

    stage.measure(
        failed_total=failed,
        suspicions_total=stage.count_changes(MemberState.SUSPECT, started_at),
        shown_unwell_ratio=1.0 - well / len(shown),
        looks_well_again_seconds=recovered,
    )


def slow_cpus(stage: ScenarioContext) -> None:
    """20% of nodes take up to 140 ms per datagram and overflow their queues."""
    fleet = stage.settle()
    lagging = stage.share(0.2)
    started_at = fleet.now

    stage.checkers.excuse(*lagging)
    for node in lagging:
        faults.slow(fleet, node, _WORK_SECONDS)
    stage.traffic(30.0)
    failed = stage.count_changes(MemberState.FAILED, started_at)
    accused = _count_false_suspicions(stage, started_at, lagging)
    for node in lagging:
        faults.speed_up(fleet, node)
    elapsed = stage.demand("views converge", AllSee(fleet, fleet.nodes), within_seconds=5.0)
    fleet.run_for(8.0)
    stage.checkers.vouch(*lagging)

    stage.measure(
        slow_failed_total=failed,
        quick_suspected_total=accused,
        queue_dropped_total=sum(node.dropped_total for node in lagging),
        recovered_seconds=elapsed,
    )


def crowded(stage: ScenarioContext) -> None:
    """All nodes join and run on one host that is five times too slow."""
    fleet = stage.build()
    faults.share_cpu(fleet, fleet.nodes, _CORES_COUNT, _CROWDED_SECONDS)
    # Minimum join cost: one handshake per node, plus reading all membership records.
    join_seconds = stage.count * joining_work(stage.count) * _CROWDED_SECONDS / _CORES_COUNT

    fleet.start_all()
    limit = 1.0 + 1.5 * join_seconds
    elapsed = stage.demand("views converge", AllSee(fleet, fleet.nodes), within_seconds=limit)
    fleet.run_for(30.0)
    suspected, failed = (
        stage.count_changes(status, 0.0) for status in (MemberState.SUSPECT, MemberState.FAILED)
    )
    stage.require(failed == 0, f"{failed} false failures")

    stage.measure(
        all_see_all_seconds=elapsed, least_seconds=join_seconds, suspected_total=suspected
    )


def overloaded(stage: ScenarioContext) -> None:
    """All nodes share a host that is overloaded for 10 s, and must then recover."""
    fleet = stage.settle(has_states=False)
    faults.share_cpu(fleet, fleet.nodes, _CORES_COUNT, _CROWDED_SECONDS)
    fleet.run_for(10.0)
    faults.share_cpu(fleet, fleet.nodes, _CORES_COUNT, _OVERLOAD_RATIO * _CROWDED_SECONDS)
    fleet.run_for(10.0)
    faults.share_cpu(fleet, fleet.nodes, _CORES_COUNT, _CROWDED_SECONDS)

    fleet.run_for(10.0)
    started_at = fleet.now
    fleet.run_for(20.0)
    suspected, failed = (
        stage.count_changes(status, started_at)
        for status in (MemberState.SUSPECT, MemberState.FAILED)
    )
    stage.require(suspected == 0, f"{suspected} suspicions long after the overload")

    stage.measure(
        suspected_total=stage.count_changes(MemberState.SUSPECT, 0.0), failed_total=failed
    )


def _count_false_suspicions(context: ScenarioContext, started_at: float, faulty: list[Node]) -> int:
    """Count suspicions among healthy nodes since `started_at`."""
    fleet = context.fleet
    healthy = {node.node_id: None for node in context.others(*faulty)}
    return sum(
        when >= started_at and change.after is MemberState.SUSPECT and change.node_id in healthy
        for node in fleet.nodes
        if node.node_id in healthy
        for when, change in node.effect_log.changes
    )


class _LooksWell:
    """Predicate: the observer lists all the nodes as alive. Evaluated once per second."""

    def __init__(self, context: ScenarioContext, observer: Node, nodes: list[Node]) -> None:
        self._fleet = context.fleet
        self._observer = observer
        self._nodes = nodes
        self._next_seconds = 0.0

    def __call__(self) -> bool:
        if self._fleet.now < self._next_seconds:
            return False
        self._next_seconds = self._fleet.now + 1.0
        return all(
            status_of(self._fleet, self._observer, node) is MemberState.ALIVE
            for node in self._nodes
        )
