"""Explicit-state model checker: explores all interleavings and reports counterexample traces."""

from collections.abc import Iterator
from heapq import heappop, heappush
from typing import Protocol

from cluster.base.structs import dataclass

Event = tuple[str, int, int]
"""Event kind, node index and a kind-specific argument."""
VIOLATIONS_MAX = 20


class BoundedModel[State](Protocol):
    """The transitions and invariants of a bounded model."""

    def first(self) -> State:
        """Return the initial state."""
        ...

    def events(self, state: State) -> Iterator[Event]:
        """Yield the enabled events."""
        ...

    def happen(self, state: State, event: Event) -> State:
        """Return the successor without modifying `state`."""
        ...

    def fingerprint(self, state: State) -> bytes:
        """Return a key that identifies the state, ignoring `freedom`."""
        ...

    def freedom(self, state: State) -> int:
        """Return the adversary's options as a bit mask. More bits must never disable an event."""
        ...

    def broken(self, state: State) -> str:
        """Describe the violated invariant, or return an empty string."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelCheckResult:
    """The result of a model check."""

    plan: str
    states_total: int
    """Excludes subsumed states."""
    events_total: int
    is_complete: bool
    """Whether the search was exhaustive within the plan's bounds."""
    violations: tuple[tuple[str, tuple[Event, ...]], ...]
    """Each violation with its event trace from the initial state."""
    violations_total: int


class _Seen:
    """Visited states, pruned by subsumption.

    A state subsumes another with the same fingerprint and a subset of its adversary options. See
    Abdulla et al., "General decidability theorems for infinite-state systems", LICS 1996.
    """

    def __init__(self) -> None:
        self.total = 0
        self._freedoms: dict[bytes, list[int]] = {}

    def add(self, fingerprint: bytes, freedom: int) -> bool:
        """Add a state; return False if it is subsumed."""
        previous = self._freedoms.get(fingerprint)
        if previous is None:
            self._freedoms[fingerprint] = [freedom]
        elif any(not freedom & ~other for other in previous):
            return False
        else:
            previous[:] = [other for other in previous if other & ~freedom]
            previous.append(freedom)
        self.total += 1
        return True

    def stands(self, fingerprint: bytes, freedom: int) -> bool:
        """Return whether the state is still not subsumed."""
        return freedom in self._freedoms[fingerprint]


@dataclass(frozen=True, slots=True)
class _Trace:
    """An event trace as a linked list, newest first."""

    event: Event
    before: _Trace | None

    def events(self) -> tuple[Event, ...]:
        """Return the events, oldest first."""
        events = list[Event]()
        link = self
        while link.before is not None:
            events.append(link.event)
            link = link.before
        return (link.event, *reversed(events))


@dataclass(frozen=True, slots=True)
class _Step[State]:
    """A state waiting to be expanded."""

    state: State
    fingerprint: bytes
    freedom: int
    way: _Trace | None


class ModelChecker[State]:
    """Searches a model, first expanding states with more adversary options, which prune more."""

    def __init__(self, name: str, world: BoundedModel[State]) -> None:
        self._name = name
        self._world = world

    def explore(self, states_max: int) -> ModelCheckResult:
        """Explore the reachable states, up to `states_max`."""
        model = self._world
        seen = _Seen()
        initial = model.first()
        first = _Step(initial, model.fingerprint(initial), model.freedom(initial), None)
        seen.add(first.fingerprint, first.freedom)
        waiting = [(0, 0, first)]
        violations: list[tuple[str, tuple[Event, ...]]] = []
        violations_total = events_total = 0
        while waiting and seen.total < states_max:
            _, _, current = heappop(waiting)
            if not seen.stands(current.fingerprint, current.freedom):
                continue
            for event in model.events(current.state):
                events_total += 1
                state = model.happen(current.state, event)
                fingerprint = model.fingerprint(state)
                freedom = model.freedom(state)
                if not seen.add(fingerprint, freedom):
                    continue
                trace = _Trace(event, current.way)
                broken = model.broken(state)
                if not broken:
                    step = _Step(state, fingerprint, freedom, trace)
                    heappush(waiting, (-freedom.bit_count(), events_total, step))
                    continue
                violations_total += 1  # do not expand violating states
                if len(violations) < VIOLATIONS_MAX:
                    violations.append((broken, trace.events()))
        return ModelCheckResult(
            plan=self._name,
            states_total=seen.total,
            events_total=events_total,
            is_complete=not waiting,
            violations=tuple(violations),
            violations_total=violations_total,
        )
