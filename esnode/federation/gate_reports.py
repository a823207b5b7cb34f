"""Reports the power gate of a node that cannot gossip to the other nodes of its rack.

Gossip needs a persisted incarnation number and a bound port. A peer RPC needs only the node's key
and the stored addresses, so it also works from a read-only or full disk.

The peers use these reports to say why the node is silent.
"""

import contextlib
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from cluster.base.durable import StorageError
from cluster.base.errors import PeerFault
from cluster.base.files import CredentialsError, node_folder
from cluster.base.ids import NodeId
from cluster.base.rows import printable
from cluster.gossip.messages import Address
from cluster.identity.chains import NodeIdentity
from cluster.identity.credentials import load_node
from cluster.transport import tls
from cluster.transport.connection import StreamFailed
from cluster.transport.stream_frames import Hello
from esnode import __version__
from esnode.base.beat import next_snapshot
from esnode.base.thread_pools import thread_pool
from esnode.federation.calls import Call
from esnode.federation.codecs import NOTHING, as_text
from esnode.federation.service import ClusterService
from esnode.power.node.controller import PowerController

if TYPE_CHECKING:
    from cluster.transport.stream import StreamClient

_INTERVAL_SECONDS = 2.0
_REASON_BYTES_MAX = 400
POWER_GATE = Call("power-gate", as_text(_REASON_BYTES_MAX), NOTHING)
"""The request is the reason why the caller's gate is closed, or empty if it is open."""


class GateReporter:
    """Sends this node's reports and records those of its peers."""

    def __init__(self, cluster: ClusterService, power: PowerController, bind_host: str) -> None:
        self._cluster = cluster
        self._power = power
        self._bind_host = bind_host
        cluster.serve(POWER_GATE, self._answer)

    async def run(self) -> None:
        """Report periodically while a budget may apply and gossip is down, until cancelled."""
        power = self._power
        rack = None
        gate = power.gate
        folder = power.state_folder
        while True:
            await next_snapshot(_INTERVAL_SECONDS)
            # Report only if the node is under a budget, and its gossip (the `host`) is down for a
            # known reason.
            if power.host or not (gate.is_governed and (power.host_error or power.hold_reason)):
                rack = None
                continue
            if rack is None:  # send in the next round, after checking again
                rack = await trio.to_thread.run_sync(
                    _load_rack,
                    folder,
                    self._bind_host,
                    abandon_on_cancel=True,
                    limiter=thread_pool(__name__),
                )
                continue
            client, addresses = rack
            async with trio.open_nursery() as nursery:
                for address in addresses:
                    nursery.start_soon(_send, client, address, gate.reason)

    def _answer(self, caller: NodeIdentity, reason: str) -> None:
        host = self._cluster.host
        if host is not None and caller.rack == host.keys.identity.rack:
            self._power.rack_state.record_gate(caller.node_id, caller.name, printable(reason))


async def _send(client: StreamClient, address: Address, reason: str) -> None:
    async def send(address: Address, kind: str, body: bytes) -> tuple[bytes, ...]:
        return (await client.ask(address, kind, body)).parts

    with contextlib.suppress(StreamFailed):  # the peer is down
        await POWER_GATE.ask_at(send, address, reason)


def _load_rack(state_folder: Path, bind_host: str) -> tuple[StreamClient, list[Address]] | None:
    """Return a client and the rack peers' addresses, or None if they are unreadable. Blocks."""
    from cluster.node.factory import chain_of, make_roster
    from cluster.node.state_store import ClusterStateStore
    from cluster.transport.stream import StreamClient

    folder = node_folder(state_folder)
    try:
        keys = load_node(folder)
        addresses, records = ClusterStateStore(state_folder).peek_members()
        roster = make_roster(keys, records)
        chain = chain_of(keys)
        context = tls.client_context(folder, keys.authority)
    except CredentialsError, StorageError, PeerFault, OSError:
        return None

    def introduce(address: Address) -> Hello:
        return Hello(
            certificate=chain.node_der,
            issuer_certificate=chain.issuer_der,
            advertised=Address(""),
            seen=address,
            agent_version=__version__,
        )

    def is_rack_peer(node_id: NodeId) -> bool:
        peer = roster.identity_of(node_id)  # unknown if only the operator log has its admission
        return node_id != keys.identity.node_id and (
            peer is None or peer.rack == keys.identity.rack
        )

    client = StreamClient(context=context, introduce=introduce, bind_host=bind_host)
    return client, [address for node_id, address in addresses.items() if is_rack_peer(node_id)]
