"""Builds a `Peer` from credentials and persisted state."""

import random
from collections.abc import Iterable, Sequence
from functools import lru_cache

from cluster.gossip.local_node import LocalIdentity
from cluster.gossip.messages import Address
from cluster.gossip.settings import GossipSettings
from cluster.gossip.swim import Swim
from cluster.identity import keyring
from cluster.identity.chains import IssuerCache, NodeIdentity, validate_node
from cluster.identity.enrolment import NodeKeys
from cluster.identity.keyring import Ed25519Verifier
from cluster.identity.refusals import ValidationFailure
from cluster.membership.certificate_store import ChainValidator
from cluster.membership.peer import Peer
from cluster.membership.records import Chain, MembershipRecord
from cluster.membership.roster import Roster
from cluster.membership.roster_delta import to_member_identity
from cluster.node.state_store import PersistedClusterState

_NEWCOMERS_MAX = 512
"""Cache size. A joining node's chain is validated on arrival and again on admission."""


def chain_of(keys: NodeKeys) -> Chain:
    """Return the node's certificate chain."""
    node, issuer = keys.chain[:2]
    return Chain(node_der=node.der, issuer_der=issuer.der)


def make_peer(
    keys: NodeKeys,
    stored: PersistedClusterState,
    *,
    address: Address,
    seeds: Sequence[Address],
    settings: GossipSettings,
    rng: random.Random,
) -> Peer:
    """Build a peer that is ready to start."""
    identity = keys.identity
    verifier = Ed25519Verifier()
    roster = make_roster(keys, stored.records)
    swim = Swim(
        identity=LocalIdentity(
            cluster_id=identity.cluster_id,
            member_identity=to_member_identity(identity),
            addresses=(address,),
            chain_hash=chain_of(keys).hash,
            epoch=stored.epoch,
        ),
        signer=keys.signer,
        verifier=verifier,
        rng=random.Random(rng.getrandbits(64)),
        settings=settings,
        seeds=seeds,
        marks=stored.marks,
    )
    peer = Peer(swim=swim, roster=roster, own=identity, rng=rng)
    peer.sync_timer.has_lost_records = stored.has_lost_records
    return peer


def make_roster(keys: NodeKeys, records: Iterable[MembershipRecord]) -> Roster:
    """Build a roster from the local chain and the given records."""
    roster = Roster(
        authority=keys.authority,
        own=keys.identity,
        signer=keys.signer,
        verifier=Ed25519Verifier(),
        validate_chain=make_chain_validator(keys),
        read_certificate=keyring.read_certificate,
    )
    roster.learn((chain_of(keys), *records))
    return roster


def make_chain_validator(keys: NodeKeys) -> ChainValidator:
    """Return a caching chain validator for the node's cluster."""
    authority = keys.authority
    verifier = Ed25519Verifier()
    # Many nodes share an invite, so parse and validate it once.
    read_issuer = lru_cache(maxsize=64)(keyring.read_certificate)
    issuers = IssuerCache(authority)
    issuers.add(keys.chain[1], keys.identity.rights)  # validated when it was loaded

    @lru_cache(maxsize=_NEWCOMERS_MAX)
    def validate_chain(chain: Chain) -> NodeIdentity | ValidationFailure:
        node = keyring.read_certificate(chain.node_der)
        issuer = read_issuer(chain.issuer_der)
        return validate_node((node, issuer), authority, verifier, known=issuers)

    return validate_chain
