"""Reads another node's public documents over the cluster's TLS streams.

The route is on the control socket only, so a node that listens on loopback is not exposed through
the TCP port of a peer.
"""

from cluster.base.errors import PeerFault
from cluster.base.ids import NodeId
from cluster.identity.chains import NodeIdentity
from esnode.agent.api.access.recorder import AccessRecorder
from esnode.agent.api.access.requests import Origin
from esnode.agent.api.web import App, Request, Response, error_response
from esnode.federation.calls import Call
from esnode.federation.codecs import as_json, as_text
from esnode.federation.peers import PeerAccess, PeerRequestFailed
from esnode.jobs.cluster.queries.forwarding_wire import Reply
from esnode.model.routes.cluster import READ_FROM_NODE
from esnode.model.routes.route import Interface
from esnode.model.routes.table import is_readable_by_peers

READ = Call("node-read/1", as_text(), as_json(Reply))
"""The request is a path."""


def add_peer_reads(app: App, peers: PeerAccess) -> None:
    """Add `GET /v1/control/nodes/ID?path=PATH`."""

    @app.serve(READ_FROM_NODE)
    async def read_node(request: Request) -> Response:
        node = NodeId.parse(request.path_params["node"])
        path = request.query_params.get("path", "/status")
        if not is_readable_by_peers(path):
            return error_response("This path cannot be read from another node.", 403, "not-allowed")
        try:
            reply = await READ.ask(peers, node, path)
        except PeerRequestFailed as error:
            reason = (
                "shares no details; upgrade its agent" if error.is_refused else "is unreachable"
            )
            return error_response(
                f"{peers.name_of(node)} {reason} ({error})", 502, "node-unreachable"
            )
        return Response(reply.body, reply.status, media_type="application/json")


async def answer_read(
    public_app: App, peer: NodeIdentity, path: str, *, recorder: AccessRecorder | None = None
) -> Reply:
    """Serve a peer's read as an unauthenticated request, or raise `PeerFault`."""
    import httpx  # imported late: most agents never need it

    if not is_readable_by_peers(path):
        if recorder is not None:
            await recorder.record_refusal(Origin(Interface.PEER, address=peer.name), None)
        raise PeerFault("this path cannot be read from another node")
    request = httpx.Request("GET", f"http://localhost{path}")
    response = await httpx.ASGITransport(public_app).handle_async_request(request)
    return Reply(status=response.status_code, body=await response.aread())
