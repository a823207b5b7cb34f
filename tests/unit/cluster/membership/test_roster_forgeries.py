"""Whoever holds an invite token can sign a certificate for another node's key.

Such a certificate must not change that node's name or rights.
"""

import random

import pytest

from cluster.base.ids import ClusterName, NodeId, NodeName, RackId
from cluster.gossip.messages import Address
from cluster.gossip.settings import GossipSettings
from cluster.identity.certificates import ValidityPeriod
from cluster.identity.enrolment import (
    InviteOptions,
    NodeKeys,
    OpenedInvite,
    create_authority,
    issue_invite,
    join,
    open_invite,
)
from cluster.identity.templates import node_template
from cluster.membership.certificate_store import UNADMITTED_MAX
from cluster.membership.peer import Caller, Peer, StartSync
from cluster.membership.records import Chain, encode_membership_record
from cluster.membership.roster import Roster
from cluster.node.factory import chain_of, make_peer, make_roster
from cluster.node.state_store import PersistedClusterState

NOW = 1_750_000_000


class Lab:
    """A cluster with its founding node, a member that joined with a multi-use invite, and a second
    invite that has expired.
    """

    def __init__(self) -> None:
        self._random_bytes = random.Random(1).randbytes
        self._authority = create_authority(
            ClusterName("lab"), now_unix_seconds=NOW, random_bytes=self._random_bytes
        )
        self.founder = self.join(self._invite(may_found=True, uses=1), "gpu-01")
        self.used, self.unused = self._invite(), self._invite(uses=1)
        self.victim = self.join(self.used, "gpu-02")

    def _invite(self, *, may_found: bool = False, uses: int | None = None) -> OpenedInvite:
        options = InviteOptions(rack=RackId("r01"), ttl_seconds=60, may_found=may_found, uses=uses)
        token = issue_invite(
            self._authority,
            options,
            seeds=(),
            now_unix_seconds=NOW,
            random_bytes=self._random_bytes,
        )
        return open_invite(token)

    def join(self, invite: OpenedInvite, name: str) -> NodeKeys:
        return join(invite, NodeName(name), now_unix_seconds=NOW, random_bytes=self._random_bytes)

    def forge(self, invite: OpenedInvite, *, serial: int, begin: int) -> Chain:
        """Sign a certificate without roles for the victim's key, without the victim's knowledge."""
        who = self.victim.identity
        plan = node_template(
            who.name,
            who.rack,
            roles=(),
            public_key=who.public_key,
            serial=serial,
            window=ValidityPeriod(begin_unix_seconds=begin, end_unix_seconds=begin + 1),
        )
        node = invite.signer.issue(plan, invite.certificate)
        return Chain(node_der=node.der, issuer_der=invite.certificate.der)


@pytest.fixture
def lab() -> Lab:
    return Lab()


@pytest.fixture
def roster(lab: Lab) -> Roster:
    roster = make_roster(lab.founder, ())
    roster.admit_founder(now_unix_seconds=NOW)
    roster.admit([chain_of(lab.victim)], now_unix_seconds=NOW + 1)

    def watch_victim(node_id: NodeId) -> bytes:
        return chain_of(lab.victim).hash if node_id == lab.victim.identity.node_id else b""

    roster.advertised_chain_hash = watch_victim
    return roster


@pytest.mark.parametrize("is_victims_invite", [False, True])
@pytest.mark.parametrize("is_victims_serial", [False, True])
@pytest.mark.parametrize("begin", [NOW - 10, NOW + 10, NOW + 600 * 86_400])
def test_certificate_forged_for_a_members_key_does_not_change_identity(
    lab: Lab, roster: Roster, is_victims_invite: bool, is_victims_serial: bool, begin: int
) -> None:
    victim = lab.victim.identity
    forged = lab.forge(
        lab.used if is_victims_invite else lab.unused,
        serial=victim.serial if is_victims_serial else 1 << 126,
        begin=begin,
    )

    learned = roster.learn([forged])

    assert learned.excluded == ()
    assert roster.identity_of(victim.node_id) == victim
    assert roster.identities()[victim.node_id] == victim
    assert roster.identity_by(chain_of(lab.victim)) == victim


def test_misused_invite_does_not_block_valid_nodes(lab: Lab, roster: Roster) -> None:
    for _ in range(UNADMITTED_MAX + 10):
        roster.learn([chain_of(lab.join(lab.used, "stranger"))])

    member = lab.join(lab.unused, "gpu-03")
    refused = roster.admit([chain_of(member)], now_unix_seconds=NOW + 1)[1]
    elsewhere = make_roster(lab.founder, ())
    elsewhere.admit_founder(now_unix_seconds=NOW)
    late = lab.join(lab.used, "gpu-04")
    reported = elsewhere.admit([chain_of(late)], now_unix_seconds=NOW + 1)[0].membership_records

    by_the_same = lab.join(lab.used, "gpu-05")
    roster.admit([chain_of(by_the_same)], now_unix_seconds=NOW + 1)

    assert refused == {}
    assert roster.identity_of(by_the_same.identity.node_id) == by_the_same.identity
    assert roster.identity_of(member.identity.node_id) == member.identity
    assert len(roster.marks()) < UNADMITTED_MAX + 10
    roster.learn([chain_of(late)])
    assert roster.identity_of(late.identity.node_id) is None
    roster.learn(reported)  # the same invite is accepted once a member has admitted the node
    assert roster.identity_of(late.identity.node_id) == late.identity


def test_conflicting_certificates_are_resolved_by_asking_the_member(lab: Lab) -> None:
    def peer_of(keys: NodeKeys, address: str) -> Peer:
        peer = make_peer(
            keys,
            PersistedClusterState(epoch=1, records=(), marks={}, addresses=()),
            address=Address(address),
            seeds=(),
            settings=GossipSettings(),
            rng=random.Random(1),
        )
        peer.start(0.0, now_unix_seconds=NOW)
        return peer

    founder, victim = peer_of(lab.founder, "10.0.0.1:7947"), peer_of(lab.victim, "10.0.0.2:7947")
    offered = victim.request_for(StartSync(address=Address("10.0.0.1:7947"))).offered
    caller = Caller(chain=chain_of(lab.victim), address=Address("10.0.0.2:7947"), offered=offered)
    founder.admit([caller], 0.0, now_unix_seconds=NOW)
    forged = lab.forge(lab.used, serial=1 << 126, begin=NOW + 10)

    founder.merge_records([encode_membership_record(forged)], None, 1.0)

    identities = founder.view(1.0).identities
    assert identities[lab.victim.identity.node_id] == lab.victim.identity
