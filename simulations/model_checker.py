"""Everything that can happen in a small world: all interleavings, up to a bound.

Its own file because it asks another question than a storm: not what chance finds, but what there
is. What is found is a state in which a promise is broken, and the events that lead to it. It must
not know what the world is about.
"""

from collections.abc import Iterator
from heapq import heappop, heappush
from typing import Generic, Protocol, TypeVar

from cluster.base.structs import dataclass

State = TypeVar("State")
Event = tuple[str, int, int]
"""What happens, to which place, and which one of its kind."""
VIOLATIONS_MAX = 20


class SmallWorld(Protocol[State]):
    """What may happen, what follows, and what must hold."""

    def first(self) -> State:
        """The beginning."""
        ...

    def events(self, state: State) -> Iterator[Event]:
        """All that can happen next."""
        ...

    def happen(self, state: State, event: Event) -> State:
        """The state after it; the given one is left alone."""
        ...

    def fingerprint(self, state: State) -> bytes:
        """Equal for states that differ in nothing but their `freedom`."""
        ...

    def freedom(self, state: State) -> int:
        """What the adversary may do, a bit each: with more of them, nothing becomes impossible."""
        ...

    def broken(self, state: State) -> str:
        """Which promise is broken; empty for none."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Explored:
    """What was seen."""

    plan: str
    states_total: int
    """Without those that another stands for."""
    events_total: int
    is_complete: bool
    """Whether there is nothing more to see within the bounds of the plan."""
    violations: tuple[tuple[str, tuple[Event, ...]], ...]
    """What was broken, and by which events from the beginning."""
    violations_total: int


class _Seen:
    """The states seen so far, without those that another stands for.

    One stands for another whose places are the same and whose adversary may do no more: whatever
    can follow from the other can follow from it. (Subsumption, as in the search of well-structured
    systems: Abdulla et al., "General decidability theorems for infinite-state systems", LICS 1996.)
    """

    def __init__(self) -> None:
        self.total = 0
        self._freedoms: dict[bytes, list[int]] = {}

    def add(self, fingerprint: bytes, freedom: int) -> bool:
        """Whether it is new."""
        known = self._freedoms.get(fingerprint)
        if known is None:
            self._freedoms[fingerprint] = [freedom]
        elif any(not freedom & ~other for other in known):
            return False
        else:
            known[:] = [other for other in known if other & ~freedom]
            known.append(freedom)
        self.total += 1
        return True

    def stands(self, fingerprint: bytes, freedom: int) -> bool:
        """Whether no other has come to stand for it."""
        return freedom in self._freedoms[fingerprint]


@dataclass(frozen=True, slots=True)
class _Way:
    """How a state was reached: the last event, and the way before it."""

    event: Event
    before: "_Way | None"

    def events(self) -> tuple[Event, ...]:
        """From the beginning."""
        events, way = list[Event](), self
        while way.before is not None:
            events.append(way.event)
            way = way.before
        return (way.event, *reversed(events))


@dataclass(frozen=True, slots=True)
class _Step(Generic[State]):
    """A state that is to be gone on from."""

    state: State
    fingerprint: bytes
    freedom: int
    way: _Way | None


class Explorer(Generic[State]):
    """Walks through one small world: states with much freedom first, as these stand for others."""

    def __init__(self, name: str, world: SmallWorld[State]) -> None:
        self._name = name
        self._world = world

    def explore(self, states_max: int) -> Explored:
        """All states that can be reached, or as many as are allowed."""
        world, seen = self._world, _Seen()
        begin = world.first()
        first = _Step(begin, world.fingerprint(begin), world.freedom(begin), None)
        seen.add(first.fingerprint, first.freedom)
        waiting = [(0, 0, first)]
        violations: list[tuple[str, tuple[Event, ...]]] = []
        found = events_total = 0
        while waiting and seen.total < states_max:
            _, _, here = heappop(waiting)
            if not seen.stands(here.fingerprint, here.freedom):
                continue
            for event in world.events(here.state):
                events_total += 1
                state = world.happen(here.state, event)
                look, freedom = world.fingerprint(state), world.freedom(state)
                if not seen.add(look, freedom):
                    continue
                way = _Way(event, here.way)
                broken = world.broken(state)
                if not broken:
                    step = _Step(state, look, freedom, way)
                    heappush(waiting, (-freedom.bit_count(), events_total, step))
                    continue
                found += 1  # and what follows from a broken promise says nothing
                if len(violations) < VIOLATIONS_MAX:
                    violations.append((broken, way.events()))
        return Explored(
            plan=self._name,
            states_total=seen.total,
            events_total=events_total,
            is_complete=not waiting,
            violations=tuple(violations),
            violations_total=found,
        )
