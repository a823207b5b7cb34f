"""Sends arbitrary datagrams, signed with at most one member's key."""

import socket
from collections.abc import Sequence
from contextlib import AbstractContextManager
from types import TracebackType

import trio

from cluster.base.codec import Value
from cluster.base.ids import NodeId, RackId
from cluster.gossip.effects import Rejected
from cluster.gossip.envelope import DropReason, seal
from cluster.gossip.messages import (
    Address,
    Claim,
    MemberRecord,
    Message,
    Statement,
    StatementKind,
    Version,
)
from cluster.gossip.statements import claim_body, member_body, sign_statement
from cluster.gossip.wire import encode_message, join_messages
from cluster.identity.enrolment import NodeKeys
from cluster.node.host import ClusterHost
from cluster.transport.addresses import read_socket_address, to_socket_address
from tests.support.harness.cluster.hosts import HostState


class RogueSender(AbstractContextManager["RogueSender"]):
    """Sends arbitrary datagrams from its own port, with one member's stolen key."""

    def __init__(self, keys: NodeKeys) -> None:
        self.keys = keys
        self.node_id: NodeId = keys.identity.node_id
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind(("127.0.0.1", 0))

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._socket.close()

    @property
    def address(self) -> Address:
        return read_socket_address(self._socket.getsockname())

    def send(self, data: bytes, *to: ClusterHost) -> None:
        for host in to:
            place = to_socket_address(host.address, socket.AF_INET)
            assert place is not None
            self._socket.sendto(data, place)

    def datagram(
        self,
        *messages: Message,
        version: Version | None = None,
        sender: NodeId | None = None,
    ) -> bytes:
        """Build a datagram with its own or a forged sender. It is signed if `version` is given."""
        return seal(
            join_messages(encode_message(one) for one in messages),
            cluster_id=self.keys.identity.cluster_id,
            sender=sender or self.node_id,
            version=version or Version(epoch=1, sequence=0),
            signer=None if version is None else self.keys.signer,
        )

    def statement(self, kind: StatementKind, version: Version, body: Sequence[Value]) -> Statement:
        return sign_statement(
            kind,
            version,
            tuple(body),
            cluster_id=self.keys.identity.cluster_id,
            signer=self.keys.signer,
        )

    def member_record(
        self,
        version: Version,
        *,
        of: NodeKeys | None = None,
        addresses: tuple[Address, ...] | None = None,
        rack: str | None = None,
    ) -> Statement:
        """Build the gossip message that announces a node's name, rack and addresses.

        It describes this sender or the node `of`, but is always signed with the stolen key.
        """
        identity = (of or self.keys).identity
        record = MemberRecord(
            name=identity.name,
            rack=identity.rack if rack is None else RackId(rack),
            addresses=(self.address,) if addresses is None else addresses,
        )
        made = self.statement(StatementKind.MEMBER, version, member_body(record))
        return made if of is None else with_forged_signer(made, identity.node_id)

    def claim(
        self, kind: StatementKind, about: ClusterHost, version: Version, sequence: int
    ) -> Statement:
        claim = Claim(subject=about.keys.identity.node_id, subject_version=version)
        return self.statement(kind, Version(epoch=1, sequence=sequence), claim_body(claim))


def with_forged_signer(real: Statement, node_id: NodeId) -> Statement:
    """Return a signed gossip message with another node's ID as its signer, and the
    old signature.
    """
    return Statement(
        kind=real.kind,
        signer=node_id,
        version=real.version,
        body=real.body,
        encoded=real.encoded[:1] + bytes(node_id) + real.encoded[17:],
    )


def rejected(machine: HostState, reason: DropReason) -> int:
    """Count the messages that a node has dropped for this reason."""
    return sum(isinstance(one, Rejected) and one.reason is reason for one in machine.received)


async def until_rejected(machine: HostState, reason: DropReason, count: int = 1) -> None:
    with trio.fail_after(5.0):
        while rejected(machine, reason) < count:  # noqa: ASYNC110  # nobody is told of it
            await trio.sleep(0.01)
