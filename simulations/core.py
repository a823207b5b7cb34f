"""Builds a simulated node's protocol core, mirroring `cluster.node.factory`."""

import random
from collections.abc import Sequence
from typing import TypeAlias

from cluster.base.signatures import Verifier
from cluster.gossip.local_node import LocalIdentity
from cluster.gossip.settings import GossipSettings
from cluster.gossip.shared_baseline import SharedBaseline
from cluster.gossip.swim import Swim
from cluster.identity.keyring import read_certificate
from cluster.membership.peer import Peer
from cluster.membership.roster import Roster
from simulations.authority import CLUSTER, SimulatedAuthority
from simulations.node import Node

Core: TypeAlias = Swim | Peer


def make_core(
    node: Node,
    *,
    office: SimulatedAuthority | None,
    verifier: Verifier,
    rng: random.Random,
    settings: GossipSettings,
    ground: SharedBaseline,
) -> tuple[Core, Swim]:
    """Build a node's core from its persisted state; return it and its gossip layer.

    Without an `office`, the core is gossip-only.
    """
    gossip = Swim(
        identity=LocalIdentity(
            cluster_id=CLUSTER,
            member_identity=node.introduction,
            addresses=(node.address,),
            chain_hash=node.chain.hash if office else b"",
            epoch=node.epoch,
        ),
        signer=node.signer,
        verifier=verifier,
        rng=random.Random(rng.getrandbits(64)) if office else rng,
        settings=settings,
        seeds=node.seeds,
        marks=node.heads,
        baseline=ground,
    )
    if office is None:
        return gossip, gossip
    roster = Roster(
        authority=office.authority,
        own=node.identity,
        signer=node.signer,
        verifier=verifier,
        validate_chain=office.validate_chain,
        read_certificate=read_certificate,
    )
    roster.learn((node.chain, *node.records))
    return Peer(swim=gossip, roster=roster, own=node.identity, rng=rng), gossip


def enrol_all(nodes: Sequence[Node], office: SimulatedAuthority) -> None:
    """Issue all certificates, using a founder invite and one invite per rack."""
    founder, *others = nodes
    invite = office.invite(founder.introduction.rack, uses=1, may_found=True)
    founder.enrolment = office.enrol(founder.introduction, invite)
    founder.records.append(office.first_record)
    racks = dict.fromkeys(node.introduction.rack for node in others)
    invites = {rack: office.invite(rack) for rack in racks}
    for node in others:
        node.enrolment = office.enrol(node.introduction, invites[node.introduction.rack])
