"""Builds forged datagrams, limited to what an attacker with one stolen key can do."""

from collections.abc import Sequence

from cluster.base.codec import Value
from cluster.base.ids import ClusterId, NodeId, RackId
from cluster.base.signatures import Signer
from cluster.gossip.envelope import seal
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
from simulations.authority import CLUSTER
from simulations.node import Node

FAR = Version(epoch=1, sequence=10**6)
"""Higher than any version that an honest node reaches in this epoch."""


def datagram(
    messages: Sequence[Message],
    sender: NodeId,
    *,
    signer: Signer | None = None,
    version: Version = FAR,
    cluster_id: ClusterId = CLUSTER,
) -> bytes:
    """Build a datagram from `sender`. An unsigned datagram may carry only statements."""
    return seal(
        join_messages(encode_message(message) for message in messages),
        cluster_id=cluster_id,
        sender=sender,
        version=version,
        signer=signer,
    )


def statement(
    kind: StatementKind, version: Version, body: Sequence[Value], signer: Signer
) -> Statement:
    """Sign an arbitrary statement."""
    return sign_statement(kind, version, body, cluster_id=CLUSTER, signer=signer)


def member_record(
    node: Node,
    version: Version,
    *,
    rack: str | None = None,
    addresses: tuple[Address, ...] | None = None,
    signer: Signer | None = None,
) -> Statement:
    """Build a member record for a node, signed by `signer` or the node itself."""
    record = MemberRecord(
        name=node.introduction.name,
        rack=node.introduction.rack if rack is None else RackId(rack),
        addresses=(node.address,) if addresses is None else addresses,
        chain_hash=node.enrolment[1].hash if node.enrolment else b"",
    )
    return statement(StatementKind.MEMBER, version, member_body(record), signer or node.signer)


def forged(real: Statement, signer: NodeId) -> Statement:
    """Return the statement with its signer ID replaced."""
    encoded = real.encoded[:1] + bytes(signer) + real.encoded[17:]
    return Statement(
        kind=real.kind, signer=signer, version=real.version, body=real.body, encoded=encoded
    )


def claim(
    by: Node,
    about: Node,
    version: Version,
    kind: StatementKind = StatementKind.SUSPECT,
    sequence: int = 999,
) -> Statement:
    """Build a validly signed suspicion or failure claim."""
    body = claim_body(Claim(subject=about.node_id, subject_version=version))
    return statement(kind, Version(epoch=1, sequence=sequence), body, by.signer)
