"""Scenario API: fleet setup, liveness checks (`demand`), assertions and measurements."""

import math
import random
from collections.abc import Callable, Iterable, Sequence

from cluster.base.members import MemberState
from cluster.gossip.settings import GossipSettings
from simulations.checkers import MembershipChecker, Violation
from simulations.fleet import Fleet
from simulations.node import Node
from simulations.observations import AllSee, changes_to

Figure = int | float | None

_SMALL_RACK_COUNT = 10
_LARGE_RACK_COUNT = 40
_LARGE_COUNT = 100
_PERSISTENT_COUNT = 2_000
_STATES_COUNT = 400
FULL_PEERS_MAX = 200
"""Larger fleets are gossip-only, because membership records need quadratic memory."""
_DRIFT_PPM = 100.0
"""Drift of low-cost crystal oscillators."""
_PROGRESS_SECONDS = 0.2
_SETTLE_SECONDS = 4.0


def rack_size(count: int) -> int:
    """Return the rack size for a fleet of `count` nodes."""
    return _SMALL_RACK_COUNT if count <= _LARGE_COUNT else _LARGE_RACK_COUNT


def _settings(count: int) -> GossipSettings:
    # Very large fleets never restart nodes, so skip persisting up to 10^8 high-water marks.
    persist = math.inf if count > _PERSISTENT_COUNT else GossipSettings().persist_interval_seconds
    return GossipSettings(expected_members_count=max(50, count), persist_interval_seconds=persist)


class ScenarioContext:
    """The context of one scenario run."""

    def __init__(
        self, count: int, seed: int, *, progress: Callable[[float], None] | None = None
    ) -> None:
        self.count = count
        self.seed = seed
        self.chance = random.Random(f"story {seed}")
        self.figures: dict[str, Figure] = {}
        self._progress = progress
        self._fleet: Fleet | None = None
        self._checkers: MembershipChecker | None = None

    @property
    def fleet(self) -> Fleet:
        """The fleet under test."""
        assert self._fleet is not None
        return self._fleet

    @property
    def checkers(self) -> MembershipChecker:
        """The fleet's invariant checker."""
        assert self._checkers is not None
        return self._checkers

    @property
    def violations(self) -> Sequence[Violation]:
        """Violations recorded so far."""
        return self.checkers.violations

    def build(self, *, has_states: bool = True) -> Fleet:
        """Create the fleet without starting it."""
        self._fleet = Fleet(
            self.count,
            seed=self.seed,
            rack_size=rack_size(self.count),
            has_states=has_states,
            drift_ppm=_DRIFT_PPM,
            settings=_settings(self.count),
            has_records=self.count <= FULL_PEERS_MAX,
        )
        self._checkers = MembershipChecker(self._fleet)
        if self._progress is not None:
            self._fleet.world.after(_PROGRESS_SECONDS, self._show_progress)
        return self._fleet

    def settle(self, *, has_states: bool = True) -> Fleet:
        """Start a converged cluster. Large fleets omit state gossip, which would dominate."""
        fleet = self.build(has_states=has_states and self.count <= _STATES_COUNT)
        fleet.begin_old()
        fleet.run_for(_SETTLE_SECONDS)
        return fleet

    def pick(self, count: int, among: Iterable[Node] | None = None) -> list[Node]:
        """Pick random nodes, by default excluding the first, which is the seed node."""
        candidates = self.fleet.nodes[1:] if among is None else list(among)
        return self.chance.sample(candidates, min(count, len(candidates)))

    def share(self, ratio: float) -> list[Node]:
        """Pick a random fraction of the nodes, at least one."""
        return self.pick(max(1, round(ratio * self.count)))

    def others(self, *nodes: Node) -> list[Node]:
        """Return all nodes except these."""
        left_out = {node.number: None for node in nodes}
        return [node for node in self.fleet.nodes if node.number not in left_out]

    def demand(
        self, what: str, condition: Callable[[], bool], *, within_seconds: float
    ) -> float | None:
        """Return the seconds until `condition` holds; on timeout, record a violation."""
        started_at = self.fleet.now
        if condition() or self.fleet.run_for(within_seconds, condition):
            return round(self.fleet.now - started_at, 6)
        missing = condition.missing if isinstance(condition, AllSee) else "condition not met"
        self.checkers.accuse("all", f"not within {within_seconds} s: {what} ({missing})")
        return None

    def require(self, holds: bool, what: str) -> None:
        """Record a violation unless `holds` is true."""
        if not holds:
            self.checkers.accuse("all", what)

    def measure(self, **figures: Figure) -> None:
        """Record measurements."""
        for name, value in figures.items():
            self.figures[name] = round(value, 6) if isinstance(value, float) else value

    def first_and_last(
        self, status: MemberState, subjects: Iterable[Node], began_seconds: float
    ) -> tuple[float | None, float | None, int]:
        """Return first time, last time and count of the subjects' transitions to `status`."""
        subject_ids = {node.node_id: None for node in subjects}
        moments = [
            when - began_seconds
            for when, _, subject in changes_to(self.fleet, status)
            if when >= began_seconds and subject in subject_ids
        ]
        return (min(moments), max(moments), len(moments)) if moments else (None, None, 0)

    def count_changes(self, status: MemberState, began_seconds: float) -> int:
        """Count transitions to `status` since `began_seconds`, over all observers."""
        return sum(when >= began_seconds for when, _, _ in changes_to(self.fleet, status))

    def traffic(self, seconds: float, *, prefix: str = "") -> None:
        """Advance time and record per-node send rates."""
        before = self._sent()
        self.fleet.run_for(seconds)
        datagrams, sent = (now - then for now, then in zip(self._sent(), before, strict=True))
        node_seconds = len(self.fleet.running) * seconds
        self.measure(
            **{
                f"{prefix}datagrams_per_node_per_second": datagrams / node_seconds,
                f"{prefix}bytes_per_node_per_second": sent / node_seconds,
            }
        )

    def _sent(self) -> tuple[int, int]:
        nodes = self.fleet.nodes
        return sum(node.sent_total for node in nodes), sum(node.sent_bytes for node in nodes)

    def _show_progress(self) -> None:
        if self._progress is not None:
            self._progress(self.fleet.now)
            self.fleet.world.after(_PROGRESS_SECONDS, self._show_progress)
