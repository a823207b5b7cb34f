"""Read-only queries on a fleet's membership views."""

from collections.abc import Iterable, Iterator
from operator import itemgetter

from cluster.base.ids import NodeId
from cluster.base.members import MemberState
from cluster.gossip.view import GossipView
from simulations.fleet import Fleet
from simulations.node import Node

HERE = (MemberState.ALIVE, MemberState.DEGRADED)


def view_of(fleet: Fleet, node: Node) -> GossipView:
    """Return a running node's membership view."""
    assert node.gossip is not None, f"{node.name} does not run"
    return node.gossip.view(fleet.local(node))


def status_of(fleet: Fleet, observer: Node, subject: Node) -> MemberState | None:
    """Return the subject's status in the observer's view."""
    member = view_of(fleet, observer).get(subject.node_id)
    return None if member is None else member.status


def sees_all(observer: Node, subjects: Iterable[Node]) -> bool:
    """Return whether the observer considers all other subjects alive."""
    return all(observer.sees(node.node_id) for node in subjects if node is not observer)


def changes_to(fleet: Fleet, status: MemberState) -> list[tuple[float, Node, NodeId]]:
    """Return (time, observer, subject) for each transition to `status`, oldest first."""
    changes = [
        (when, node, change.node_id)
        for node in fleet.nodes
        for when, change in node.effect_log.changes
        if change.after is status
    ]
    return sorted(changes, key=itemgetter(0))


class AllSee:
    """Predicate: all observers consider all subjects alive. Cheap enough for every event."""

    def __init__(
        self, fleet: Fleet, subjects: Iterable[Node], observers: Iterable[Node] | None = None
    ) -> None:
        self._fleet = fleet
        self._subjects = list(subjects)
        self._observers = self._subjects if observers is None else list(observers)
        self._by_id = {node.node_id: node for node in self._subjects}
        self._changes_total = -1
        self._missing: tuple[Node, Node] | None = None

    def __call__(self) -> bool:
        """Evaluate the predicate; False if nothing changed since the last call."""
        if self._fleet.changes_total == self._changes_total:
            return False
        self._changes_total = self._fleet.changes_total
        if self._missing is not None and not _is_seen(*self._missing):
            return False
        self._missing = next(self._unseen_pairs(), None)
        return self._missing is None

    @property
    def missing(self) -> str:
        """A description of the first pair that has not converged."""
        pair = next(self._unseen_pairs(), None)
        if pair is None:
            return "none"
        observer, subject = pair
        return f"{subject.name} is {observer.knows_of(subject.node_id)} at {observer.name}"

    def _unseen_pairs(self) -> Iterator[tuple[Node, Node]]:
        for observer in self._observers:
            for subject in self._possibly_unseen(observer):
                if not _is_seen(observer, subject):
                    yield observer, subject

    def _possibly_unseen(self, observer: Node) -> list[Node]:
        """Return the subjects that the observer might not consider alive."""
        if observer.core is None or not observer.assumed:
            return self._subjects
        if not all(node_id in observer.assumed for node_id in self._by_id):
            return self._subjects
        return [self._by_id[node_id] for node_id in observer.statuses if node_id in self._by_id]


def _is_seen(observer: Node, subject: Node) -> bool:
    return observer is subject or (observer.core is not None and observer.sees(subject.node_id))
