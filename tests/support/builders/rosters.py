"""Builds rosters, and signed operator commands that change them.

A roster is the list of the cluster's admitted nodes. Each node keeps its own copy.
"""

from cluster.base.ids import OperatorId, parse_node_name
from cluster.base.signatures import Signer
from cluster.identity import keyring
from cluster.identity.enrolment import NodeKeys, OperatorKeys, add_operator
from cluster.identity.keyring import Ed25519Verifier
from cluster.identity.operator_log import read_log
from cluster.identity.operator_records import (
    OperatorAdded,
    OperatorRecord,
    OperatorStatement,
    SignedRecord,
    log_root,
    sign_record,
)
from cluster.identity.refusals import ValidationFailure
from cluster.membership.records import decode_membership_records
from cluster.membership.roster import Roster
from cluster.membership.roster_delta import RosterDelta
from cluster.node.factory import chain_of, make_chain_validator
from tests.support.builders.identities import NOW, Lab


def roster_of(keys: NodeKeys) -> Roster:
    roster = Roster(
        authority=keys.authority,
        own=keys.identity,
        signer=keys.signer,
        verifier=Ed25519Verifier(),
        validate_chain=make_chain_validator(keys),
        read_certificate=keyring.read_certificate,
    )
    roster.learn([chain_of(keys)])
    return roster


def welcome(
    roster: Roster, keys: NodeKeys, now: int = NOW
) -> tuple[RosterDelta, ValidationFailure | None]:
    """Admit one node to the member list.

    Return the list's change, and the reason if the node was refused.
    """
    chain = chain_of(keys)
    learned, refused = roster.admit([chain], now_unix_seconds=now)
    return learned, refused.get(chain)


def names(roster: Roster) -> list[str]:
    """Return the sorted names of the members."""
    return sorted(identity.name for identity in roster.identities().values())


class RosterBuilder:
    """Builds the member list of a cluster's first node.

    A test can then admit more nodes, and apply signed operator commands.
    """

    def __init__(self, seed: int = 1) -> None:
        self.lab = Lab(seed)
        self.founder = self.lab.join(self.lab.invite(may_found=True, uses=1), "n1")
        self.roster = roster_of(self.founder)
        self.roster.admit_founder(now_unix_seconds=NOW)
        self.operator: OperatorKeys = add_operator(
            self.lab.keys,
            parse_node_name("ada"),
            now_unix_seconds=NOW,
            random_bytes=self.lab.random_bytes,
        )
        self.records: list[SignedRecord] = []

    def newcomer(self, name: str, **options: object) -> NodeKeys:
        return self.lab.join(self.lab.invite(**options), name)

    def admit(self, keys: NodeKeys, now: int = NOW) -> None:
        _, refused = welcome(self.roster, keys, now)
        assert refused is None

    def introduce_operator(self) -> SignedRecord:
        added = OperatorAdded(certificate_der=self.operator.certificate.der)
        authority = OperatorId(self.lab.keys.authority.cluster_id)
        return self.say(added, signer=self.lab.keys.signer, operator_id=authority)

    def say(
        self,
        statement: OperatorStatement,
        *,
        signer: Signer | None = None,
        operator_id: OperatorId | None = None,
    ) -> SignedRecord:
        log = read_log(
            self.records,
            self.lab.keys.authority,
            verifier=Ed25519Verifier(),
            read_certificate=keyring.read_certificate,
        )
        cluster_id = self.lab.keys.authority.cluster_id
        head = log.heads[0] if log.heads else None
        record = OperatorRecord(
            cluster_id=cluster_id,
            sequence=1 if head is None else head.record.sequence + 1,
            previous=log_root(cluster_id) if head is None else head.hash,
            statement=statement,
            signed_by=operator_id or self.operator.operator.operator_id,
            written_unix_seconds=NOW,
        )
        signed = sign_record(record, signer or self.operator.signer)
        self.records.append(signed)
        return signed


def send_records(to: Roster, of: Roster) -> None:
    """Sync two nodes' member lists in one direction.

    `to` receives the certificates and signed statements that `of` has and `to` lacks.
    """
    to.learn(decode_membership_records(of.records_for((), to.marks())))
