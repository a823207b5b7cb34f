"""Serves documents whose cost grows with the cluster: one build at a time, shared by requests."""

import math
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress

import trio

from esnode.agent.api.web import Response
from esnode.base.steps import json_pieces
from esnode.base.turns import in_turns
from esnode.federation.rack_reader import read_seconds_max
from esnode.federation.service import ClusterService, NotInCluster

_Build = Callable[[], Awaitable[object]]


class SharedDocument:
    """Builds a document once for all equal requests that wait for it.

    Requests are equal if they have the same key and saw the same operator records, so a client that
    has just submitted a record never gets a document from before it.
    """

    def __init__(self, cluster: ClusterService) -> None:
        self._cluster = cluster
        self._lock = trio.Lock()
        self._built: dict[object, list[bytes]] = {}

    async def respond(self, key: object, build: _Build) -> Response:
        """In a large cluster, send the headers first, with the time that the body may take."""
        peer = self._cluster.running().peer
        # The key includes the log's heads, so that a new operator record forces a new build.
        records = (*peer.roster.log.heads, *peer.roster.limit_log.records)
        key = key, frozenset(record.hash for record in records)
        if not (seconds := read_seconds_max(peer.gossip.queries.members.racks_count)):
            pieces = await in_turns(json_pieces(await build()))
            return Response(b"".join((*pieces, b"\n")), media_type="application/json")

        async def body() -> AsyncGenerator[bytes]:
            with suppress(NotInCluster):  # too late for a status code; an empty body is no JSON
                for piece in (*await self._pieces(key, build), b"\n"):
                    yield piece

        headers = {
            "Content-Type": "application/json",
            "Esnode-Wait-Seconds": str(math.ceil(seconds)),
        }
        return Response(body(), headers=headers)

    async def _pieces(self, key: object, build: _Build) -> list[bytes]:
        # Requests that arrive during one build share this dictionary, and find the result in it.
        built = self._built
        async with self._lock:
            if key not in built:
                pieces = await in_turns(json_pieces(await build()))
                built[key] = pieces
                self._built[key] = pieces
                self._built = {}  # later requests get a new build
            return built[key]
