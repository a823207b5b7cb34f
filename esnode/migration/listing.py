"""The jobs of all nodes, asked for at any of them.

Its own file because looking means asking everybody, which takes time and costs others: each is
asked once within a deadline, few at once, and whoever looks again soon sees the same. It must not
know how jobs are shown.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import field

import trio

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from esnode.migration.listing_wire import ListedJob, decode_told, each_once, encode_told, select
from esnode.migration.peers import AskFailed, Neighbour, Neighbours
from esnode.workloads.manager import Workloads

LISTING = "job-list"
"""The kind of question by which a node is asked for its jobs."""
NODE_SECONDS = 2.0
"""For one node to answer, once it is its turn."""
ALL_SECONDS = 5.0
"""For all of them; people wait for it."""
AT_ONCE = 16
KEPT_SECONDS = 1.0
"""Whoever looks within a second sees the same answers."""
_FORMAT = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Told:
    """What one node told."""

    node: Neighbour
    jobs: tuple[ListedJob, ...] = ()
    more_count: int = 0
    """Jobs that it has besides."""
    trouble: str = ""
    """Why it told nothing; one line."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterJobs:
    """The jobs of a cluster, each at the node that has it, and what every node told."""

    jobs: tuple[tuple[NodeId, ListedJob], ...]
    nodes: tuple[Told, ...]
    """This one first, then by name."""


@dataclass(slots=True, kw_only=True, eq=False)
class Listing:
    """Asks, and answers."""

    work: Workloads
    neighbours: Neighbours
    clock: Callable[[], float]
    _asking: trio.Lock = field(default_factory=trio.Lock)
    _kept: dict[bool, tuple[float, ClusterJobs]] = field(default_factory=dict)
    """Until when each answer holds, by whether jobs that are over are in it."""

    def answer(self, body: bytes) -> bytes:
        """The jobs of this node for another one.

        Raises:
            Malformed: it is no such question.
        """
        match decode_document(body):
            case (1, bool() as is_all, *_):
                return encode_told(*select(self.work.views(), is_all=is_all))
            case _:
                raise Malformed("not a question for jobs")

    async def look(self, *, is_all: bool) -> ClusterJobs:
        """The jobs of all nodes; with `is_all` also those that have ended.

        Raises:
            AskFailed: this node is in no cluster.
        """
        async with self._asking:
            own = self.neighbours.own()
            if own is None:
                raise AskFailed(self.neighbours.why_not_now())
            began = self.clock()
            until, found = self._kept.get(is_all, (0.0, None))
            if found is None or began >= until:
                found = await self._ask_everybody(own, is_all=is_all)
                now = self.clock()
                # Where asking takes long it is done for at most half of the time.
                self._kept[is_all] = now + max(KEPT_SECONDS, now - began), found
            return found

    async def _ask_everybody(self, own: Neighbour, *, is_all: bool) -> ClusterJobs:
        jobs, more_count = select(self.work.views(), is_all=is_all)
        told = {own.node_id: Told(node=own, jobs=tuple(jobs), more_count=more_count)}
        others = sorted(self.neighbours.others(), key=lambda one: (one.name, one.node_id))
        waiting = deque(one for one in others if one.is_here)

        async def ask_some() -> None:
            while waiting:
                one = waiting.popleft()
                told[one.node_id] = Told(node=one, trouble=f"no answer within {NODE_SECONDS:g} s")
                with trio.move_on_after(NODE_SECONDS):
                    told[one.node_id] = await self._ask(one, is_all=is_all)

        with trio.move_on_after(ALL_SECONDS):
            async with trio.open_nursery() as nursery:
                for _ in range(min(AT_ONCE, len(waiting))):
                    nursery.start_soon(ask_some)
        for one in others:
            why = (
                "there was no time to ask it"
                if one.is_here
                else "it takes no part in the cluster now"
            )
            told.setdefault(one.node_id, Told(node=one, trouble=why))
        return ClusterJobs(
            jobs=tuple(each_once({node_id: one.jobs for node_id, one in told.items()})),
            nodes=tuple(told[one.node_id] for one in (own, *others)),
        )

    async def _ask(self, node: Neighbour, *, is_all: bool) -> Told:
        try:
            answer = await self.neighbours.ask(
                node.node_id, LISTING, encode_document((_FORMAT, is_all))
            )
            jobs, more_count = decode_told(answer)
        except AskFailed as failed:
            return Told(node=node, trouble=str(failed))
        except Malformed as malformed:
            return Told(node=node, trouble=f"it answers what cannot be read: {malformed}")
        return Told(node=node, jobs=tuple(jobs), more_count=more_count)
