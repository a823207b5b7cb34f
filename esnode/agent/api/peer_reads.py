"""Reads another node's public documents over the cluster's TLS streams.

The route is on the control socket only, so a node that listens on loopback is not exposed through
the TCP port of a peer.
"""

from collections.abc import Iterable

import msgspec

from cluster.base.errors import PeerFault
from cluster.base.ids import NodeId
from cluster.identity.chains import NodeIdentity
from esnode.agent.api.access.recorder import AccessRecorder
from esnode.agent.api.access.requests import Origin
from esnode.agent.api.web import App, Request, Response, error_response
from esnode.federation.fanout import json_parts
from esnode.federation.peers import MigrationPeers, PeerRequestFailed
from esnode.jobs.cluster.queries.forwarding_wire import Reply
from esnode.model.routes.cluster import READ_FROM_NODE
from esnode.model.routes.route import Interface
from esnode.model.routes.table import is_readable_by_peers

READ = "node-read/1"
"""The RPC kind. The request is a path, and the response is a `Reply`."""


def add_peer_reads(app: App, peers: MigrationPeers) -> None:
    """Add `GET /v1/control/nodes/ID?path=PATH`."""

    @app.serve(READ_FROM_NODE)
    async def read_node(request: Request) -> Response:
        node = NodeId.parse(request.path_params["node"])
        path = request.query_params.get("path", "/status")
        if not is_readable_by_peers(path):
            return error_response("This path cannot be read from another node.", 403, "not-allowed")
        try:
            reply = msgspec.json.decode(await peers.ask(node, READ, path.encode()), type=Reply)
        except (PeerRequestFailed, msgspec.DecodeError, RecursionError) as error:
            is_refused = isinstance(error, PeerRequestFailed) and error.is_refused
            reason = "shares no details; upgrade its agent" if is_refused else "is unreachable"
            return error_response(
                f"{peers.name_of(node)} {reason} ({error})", 502, "node-unreachable"
            )
        return Response(reply.body, reply.status, media_type="application/json")


async def answer_read(
    public_app: App, peer: NodeIdentity, path: bytes, *, recorder: AccessRecorder | None = None
) -> Iterable[bytes]:
    """Serve a peer's read as an unauthenticated request, or raise `PeerFault`."""
    import httpx  # imported late: most agents never need it

    if not is_readable_by_peers(path.decode(errors="replace")):
        if recorder is not None:
            await recorder.record_refusal(Origin(Interface.PEER, address=peer.name), None)
        raise PeerFault("this path cannot be read from another node")
    request = httpx.Request("GET", f"http://localhost{path.decode()}")
    response = await httpx.ASGITransport(public_app).handle_async_request(request)
    return json_parts(Reply(status=response.status_code, body=await response.aread()))
