"""All that this node does about jobs and other nodes: gives, takes, seeks.

Its own file because the rest of the agent knows this one object: what to run, what to answer, what
to show. It must not know HTTP or streams.
"""

from collections.abc import Mapping

import trio

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from cluster.rack.migration.destination import Place
from esnode.inputs.names import fold_name
from esnode.migration.blocked import Staying
from esnode.migration.checkpoint_receiver import Luggage
from esnode.migration.cluster_scheduler import Seeker
from esnode.migration.evacuation import Evacuator
from esnode.migration.inbound import Answering
from esnode.migration.listing import Listing
from esnode.migration.node_selection import Option
from esnode.migration.outbound import Trip
from esnode.migration.outbound_manager import Mover
from esnode.migration.peers import Neighbour, Neighbours
from esnode.migration.reclaim import Standing
from esnode.migration.replacement import Replacer
from esnode.workloads.dependencies import JobRefused
from esnode.workloads.ids import JobId
from esnode.workloads.job import HELD, Job, Phase


class NotMoved(JobRefused):
    """A job stays where it is; one line says why."""


DRAINING = "draining"
"""It is to be empty, and has jobs: running, waiting, or on their way."""
DRAINED = "drained"
MOVING = "moving"


def why_closed(neighbours: Neighbours) -> str:
    """Why nothing new may be started on this node, or come to it; empty where it may."""
    own = neighbours.own()
    reason = "" if own is None else neighbours.decrees().drained.get(own.node_id, "")
    return f"this node is being drained: {reason}" if reason else ""


@dataclass(slots=True, kw_only=True, eq=False)
class Moves:
    """Jobs on their way from and to one node."""

    mover: Mover
    seeker: Seeker
    answering: Answering
    evacuator: Evacuator
    luggage: Luggage
    standing: Standing
    replacer: Replacer
    staying: Staying
    listing: Listing
    neighbours: Neighbours
    is_sending: bool
    """Whether jobs leave this node without an operator's word."""

    async def run(self) -> None:
        """Look after them until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.mover.run, self.standing.cleared)
            nursery.start_soon(self.replacer.run, self.standing.cleared)
            nursery.start_soon(self.luggage.run)
            nursery.start_soon(self.standing.run)
            nursery.start_soon(self.evacuator.run)
            nursery.start_soon(self.answering.run)
            if self.is_sending:
                nursery.start_soon(self.seeker.run)

    def hear(self, kind: str) -> None:
        """Something has happened to a job of this node."""
        self.mover.wake()
        if kind == "submitted" and self.is_sending:
            self.seeker.wake()

    def why_held_back(self) -> Mapping[JobId, str]:
        """Jobs that are not to be started here now, with why."""
        sought = self.seeker.why_held_back() if self.is_sending else {}
        held = {**sought, **self.mover.why_held_back()}
        held = {**self.standing.why_waiting(), **self.mover.copies.why_waiting(), **held}
        closed = why_closed(self.neighbours)
        if closed:
            queued = [
                job.id
                for job in self.mover.work.book.held(Phase.QUEUED)
                if not self.mover.why_paused(job.id)  # it ran here, and could not leave
            ]
            return {**dict.fromkeys(queued, closed), **held}
        return held

    def flags(self) -> tuple[str, ...]:
        """What the rack is told in a word each."""
        moving = (MOVING,) if self.mover.leaving_count else ()
        if not why_closed(self.neighbours):
            return moving
        has_jobs = self.mover.work.book.held(*HELD, Phase.HANDED)
        return (DRAINING if has_jobs else DRAINED, *moving)

    def trips(self) -> tuple[Trip, ...]:
        """Those under way, then those that have ended, the latest first."""
        return (*self.mover.trips.values(), *reversed(self.mover.past))

    def places(self) -> tuple[Place, ...]:
        """What is kept here for jobs of others."""
        return tuple(self.answering.arrivals.places.values())

    async def look(self, job: Job, include: str = "") -> list[Option]:
        """Every machine that could be asked about a job, the best first."""
        return await self.seeker.look(job, with_full=True, include=include)

    def find_node(self, text: str) -> Neighbour:
        """A node by name or id.

        Raises:
            JobRefused: there is none, or it takes no part.
        """
        others = self.neighbours.others()
        # A name like `c1` is the beginning of many an id.
        found = [one for one in others if one.name == fold_name(text)] or [
            one for one in others if one.node_id.hex().startswith(text.lower())
        ]
        own = self.neighbours.own()
        if own is not None and text in (own.name, own.node_id.hex()):
            raise JobRefused(f"{text} is this node")
        if not found:
            names = ", ".join(one.name for one in others) or "none"
            raise JobRefused(f"no node {text!r} that takes jobs is known; known: {names}")
        if len(found) > 1:
            raise JobRefused(f"{text!r} is more than one node: say its id")
        if not found[0].is_here:
            raise JobRefused(f"{found[0].name} does not take part in the cluster now")
        return found[0]

    async def send(self, job: Job, to: str | None, *, by: str) -> Trip:
        """Send a job away, by an operator's word; to the best node if none is named.

        Returns once the other node keeps a place for it, or not.

        Raises:
            NotMoved: it stays here; one line.
        """
        why_not = self.mover.why_not(job)
        if why_not:
            raise NotMoved(f"job {job.id} is not moved: {why_not}")
        reason = f"moved by {by}"
        targets = [self.find_node(to).node_id] if to else await self._best(job)
        trip: Trip | None = None
        for target in targets[:3]:
            trip = await self.mover.begin(job, target, cause="operator", reason=reason, by=by)
            await trip.reserved.wait()
            if not trip.departure.is_over:
                return trip
        assert trip is not None
        name = self.neighbours.name_of(trip.departure.plan.to)
        why = trip.last_trouble or trip.departure.reason
        raise NotMoved(f"job {job.id} is not moved: {name}: {why}")

    async def _best(self, job: Job) -> list[NodeId]:
        options = await self.look(job)
        others = [one for one in options if not one.is_own]
        fine = [NodeId(bytes.fromhex(one.node)) for one in others if one.score is not None]
        if not fine:
            lines = "; ".join(f"{one.name}: {one.reason}" for one in others[:3])
            raise NotMoved(
                f"job {job.id} is not moved: no other node has a place for it"
                + (f" ({lines})" if lines else "")
            )
        return fine
