"""Persists this node's timeline events in two rotating files, and queries the cluster's.

The timeline is the list of notable changes, such as a job's start or a peer's failure.
`ClusterEvents` holds this node's recent events in memory, each with an increasing `id`.
"""

import json
import math
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from pathlib import Path

import msgspec
import structlog
import trio

from cluster.identity.chains import NodeIdentity
from esnode.base.clock import unix_seconds
from esnode.base.json_lines import append_lines
from esnode.base.thread_pools import thread_pool
from esnode.federation.calls import Call
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.codecs import as_json
from esnode.federation.events import RETAINED_EVENTS, ClusterEvents
from esnode.insights.history.repeats import RepeatFolder
from esnode.insights.history.timeline import (
    Event,
    EventFilter,
    NodeTimeline,
    attributed,
    merge,
)
from esnode.model.documents.events import ClusterEvent, ClusterEventList
from esnode.model.routes.cluster import TIMELINE

log = structlog.get_logger("esnode.history")

FILE_NAME = "timeline.jsonl"
FILE_BYTES_MAX = 4 * 1024**2
CLUSTER_EVENTS_MAX = 20_000
"""Shared among the nodes of a query, to bound this agent's memory."""
REASON_CHARACTERS_MAX = 1000
RETRY_SECONDS = 5.0
_QUIET_CHECK_SECONDS = 60.0
"""How often ended series of repeats are looked for while no event occurs."""


EVENTS = Call("timeline", as_json(EventFilter), as_json(NodeTimeline))


class TimelineLog:
    """The durable copy of `ClusterEvents`.

    `run` folds repeats, and appends new events to the file. `local` reads the file and the
    unwritten events under the same lock, so that a query sees each event once. `cluster` merges
    the answers of all nodes.
    """

    def __init__(self, folder: Path, events: ClusterEvents, peers: ClusterPeers) -> None:
        self._path = folder / FILE_NAME
        self._events = events
        self._peers = peers
        self._taken_id = 0
        self._repeats = RepeatFolder()
        self._unwritten: deque[Event] = deque(maxlen=RETAINED_EVENTS)
        self._files = trio.Lock()
        self._querying = trio.Lock()

    async def run(self) -> None:
        """Append events as they occur. While the disk fails, they wait in memory."""
        logged_error = ""
        while not self._events.is_closed:
            if not self._unwritten:
                with trio.move_on_after(_QUIET_CHECK_SECONDS):
                    await self._events.newer(self._taken_id)
            try:
                await self._write()
                logged_error = ""
            except OSError as error:
                if str(error) != logged_error:
                    logged_error = str(error)
                    log.warning("timeline_not_persisted", detail=logged_error)
                await trio.sleep(RETRY_SECONDS)

    async def _write(self) -> None:
        async with self._files:
            if new_events := self._events.after(self._taken_id):
                self._taken_id = new_events[-1]["id"]
            for event in _to_events(new_events):
                self._unwritten += self._repeats.add(event)
            now = math.inf if self._events.is_closed else unix_seconds()
            self._unwritten += self._repeats.end_quiet_series(now)
            if not self._unwritten:
                return
            lines = b"".join(msgspec.json.encode(event) + b"\n" for event in self._unwritten)
            write = partial(append_lines, self._path, lines, fsync=False, bytes_max=FILE_BYTES_MAX)
            await trio.to_thread.run_sync(
                write, abandon_on_cancel=True, limiter=thread_pool(__name__)
            )
            self._unwritten.clear()

    async def local(self, wanted: EventFilter) -> NodeTimeline:
        """Return this node's matching events."""
        async with self._files:
            newest = _to_events(self._events.after(self._taken_id))
            events = chain(self._stored(), list(self._unwritten), self._repeats.held(), newest)
            return await trio.to_thread.run_sync(
                _select,
                events,
                wanted,
                self._peers.own_name(),
                abandon_on_cancel=True,
                limiter=thread_pool(__name__),
            )

    async def answer(self, peer: NodeIdentity, wanted: EventFilter) -> NodeTimeline:
        """Serve a peer's query."""
        return await self.local(wanted)

    async def cluster(self, wanted: EventFilter) -> ClusterEventList:
        """Merge the timelines of all nodes, and name the nodes whose events are missing."""
        members = self._peers.members()
        if not (wanted.node or wanted.job):
            share = max(10, CLUSTER_EVENTS_MAX // (len(members) + 1))
            wanted = msgspec.structs.replace(wanted, limit=min(wanted.limit, share))
        async with self._querying:
            replies, unreachable = await EVENTS.ask_all(self._peers, members, wanted)
            timelines = {peer.name: reply for peer, reply in replies}
            timelines[self._peers.own_name()] = await self.local(wanted)
            events = await trio.to_thread.run_sync(
                merge, {node: timeline.events for node, timeline in timelines.items()}
            )
        return {
            "schema": TIMELINE.schema,
            "events": events,
            "nodes": sorted(timelines),
            "unreachable": unreachable,
            "truncated": sorted(node for node in timelines if timelines[node].is_truncated),
        }

    def _stored(self) -> Iterator[Event]:
        decoder = msgspec.json.Decoder(Event)
        for path in (self._path.with_name(f"{FILE_NAME}.1"), self._path):
            with suppress(OSError), path.open("rb") as file:
                for line in file:
                    with suppress(msgspec.DecodeError, ValueError):  # torn by a crash
                        yield decoder.decode(line)


def _to_events(documents: Sequence[ClusterEvent]) -> Iterator[Event]:
    for document in documents:
        shortened = document | {"reason": str(document["reason"])[:REASON_CHARACTERS_MAX]}
        # File and process names can hold bytes that are not UTF-8.
        text = json.dumps(shortened, ensure_ascii=False).encode(errors="replace")
        if not (event := msgspec.json.decode(text, type=Event)).is_first_contact:
            yield event


def _select(events: Iterable[Event], event_filter: EventFilter, node: str) -> NodeTimeline:
    matching = filter(event_filter.matches, (attributed(event, node) for event in events))
    newest = list(deque(matching, maxlen=event_filter.limit + 1))
    return NodeTimeline(
        events=newest[-event_filter.limit :], is_truncated=len(newest) > event_filter.limit
    )
