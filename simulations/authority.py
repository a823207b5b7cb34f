"""Certificate authority, invites and operator of a simulated cluster.

Authority and operator signatures are real. Node certificates are placeholders looked up in a table.
"""

import random
from collections.abc import Iterable
from itertools import count

from cluster.base.errors import Malformed
from cluster.base.ids import ClusterName, KeyId, NodeId, NodeName, OperatorId, RackId
from cluster.base.signatures import RandomBytes, Signer
from cluster.gossip.member_identity import MemberIdentity
from cluster.identity.admission import SignedAdmission, encode_serial, sign_admission
from cluster.identity.batch_admission import record_admission
from cluster.identity.certificates import ValidityPeriod
from cluster.identity.chains import IssuingRights, NodeIdentity
from cluster.identity.enrolment import DEFAULT_ROLES, add_operator, create_authority
from cluster.identity.extensions import CertificateKind, CertificateTerms
from cluster.identity.operator_records import (
    NodeApproved,
    NodeRemoved,
    NodeRevoked,
    OperatorAdded,
    OperatorRecord,
    OperatorStatement,
    SignedRecord,
    log_root,
    sign_record,
)
from cluster.membership.records import Chain, MembershipRecord

UNIX_BEGIN_SECONDS = 1_800_000_000
"""Wall-clock time at the start of every run (January 2027)."""
_DAY_SECONDS = 86_400
_ROLES = tuple(sorted(DEFAULT_ROLES))
_WINDOW = ValidityPeriod(
    begin_unix_seconds=UNIX_BEGIN_SECONDS,
    end_unix_seconds=UNIX_BEGIN_SECONDS + 730 * _DAY_SECONDS,
)
_AUTHORITY = create_authority(
    ClusterName("simulated"),
    now_unix_seconds=UNIX_BEGIN_SECONDS,
    random_bytes=random.Random("the authority of all simulations").randbytes,
)
CLUSTER = _AUTHORITY.authority.cluster_id
"""Shared by all simulations, so that datagrams can be forged before a fleet exists."""


class SimulatedAuthority:
    """Issues invites, certificates and operator records for one cluster.

    `invite`, `enrol` and `say` stand for the operator's commands. `validate_chain` replaces the
    nodes' certificate checks by a look-up. The public attributes record what the operator has
    allowed, so that the checker can compare the nodes' admissions with it.
    """

    def __init__(self, random_bytes: RandomBytes) -> None:
        self.authority = _AUTHORITY.authority
        self._operator = add_operator(
            _AUTHORITY,
            NodeName("ada"),
            now_unix_seconds=UNIX_BEGIN_SECONDS,
            random_bytes=random_bytes,
        )
        self._identities: dict[Chain, NodeIdentity] = {}
        self._serials = count(1)
        self._records: list[SignedRecord] = []
        self.uses: dict[int, int] = {}
        """Use limit by invite serial."""
        self.unapproved: dict[int, None] = {}
        """Serials of invites that require operator approval."""
        self.approved: dict[tuple[NodeId, int], None] = {}
        """Approved (node, invite serial) pairs."""
        added = OperatorAdded(certificate_der=self._operator.certificate.der)
        self.first_record = self._sign(
            added, _AUTHORITY.signer, OperatorId(CLUSTER), UNIX_BEGIN_SECONDS
        )
        """Registers the operator; given to the founding node."""

    def invite(
        self,
        rack: RackId,
        *,
        until_unix_seconds: int = UNIX_BEGIN_SECONDS + _DAY_SECONDS,
        uses: int | None = None,
        needs_approval: bool = False,
        may_found: bool = False,
    ) -> IssuingRights:
        """Create an invite, like `esnode cluster invite`."""
        serial = next(self._serials)
        if uses is not None:
            self.uses[serial] = uses
        if needs_approval:
            self.unapproved[serial] = None
        return IssuingRights(
            kind=CertificateKind.INVITE,
            key_id=KeyId(serial.to_bytes(16, "big")),
            serial=serial,
            racks=(rack,),
            terms=CertificateTerms(
                kind=CertificateKind.INVITE,
                roles=_ROLES,
                admit_until_unix_seconds=until_unix_seconds,
                uses=uses,
                needs_approval=needs_approval,
                may_found=may_found,
            ),
            window=_WINDOW,
        )

    def enrol(self, who: MemberIdentity, invite: IssuingRights) -> tuple[NodeIdentity, Chain]:
        """Issue a node identity and certificate chain, like `esnode cluster join`."""
        serial = next(self._serials)
        identity = NodeIdentity(
            node_id=who.node_id,
            cluster_id=CLUSTER,
            name=who.name,
            rack=who.rack,
            roles=_ROLES,
            public_key=who.public_key,
            serial=serial,
            window=_WINDOW,
            rights=invite,
        )
        chain = Chain(
            node_der=b"node " + who.node_id + encode_serial(serial),
            issuer_der=b"invite " + encode_serial(invite.serial),
        )
        self._identities[chain] = identity
        return identity, chain

    def validate_chain(self, chain: Chain) -> NodeIdentity:
        """Return the identity that a certificate chain proves.

        Raises:
            Malformed: this authority did not issue the chain.
        """
        identity = self._identities.get(chain)
        if identity is None:
            raise Malformed("not certificates of this cluster")
        return identity

    def removed_by(self, statement: OperatorStatement) -> tuple[NodeId, ...]:
        """Return the nodes that an operator statement revokes or removes."""
        match statement:
            case NodeRevoked(node_id=node_id):
                return (node_id,)
            case NodeRemoved(node_id=node_id, serial=serial):
                enrolled = self._identities.values()
                return (node_id,) if any(identity.serial == serial for identity in enrolled) else ()
            case _:
                return ()

    def old_records(
        self, members: Iterable[tuple[NodeIdentity, Chain]], founder: NodeIdentity, signer: Signer
    ) -> tuple[MembershipRecord, ...]:
        """Return the membership records of a cluster whose founder admitted every member."""
        records: list[MembershipRecord] = [self.first_record]
        uses: dict[int, int] = {}
        for identity, chain in members:
            serial = identity.rights.serial
            uses[serial] = uses.get(serial, 0) + 1
            records += [chain, _admission(identity, uses[serial], founder, signer)]
        return tuple(records)

    def say(self, statement: OperatorStatement, *, now_unix_seconds: int) -> SignedRecord:
        """Sign a statement and append it to the operator log."""
        if isinstance(statement, NodeApproved):
            self.approved[statement.node_id, statement.invite_serial] = None
        operator = self._operator
        return self._sign(
            statement, operator.signer, operator.operator.operator_id, now_unix_seconds
        )

    def _sign(
        self, statement: OperatorStatement, signer: Signer, by: OperatorId, at_unix_seconds: int
    ) -> SignedRecord:
        record = OperatorRecord(
            cluster_id=CLUSTER,
            sequence=len(self._records) + 1,
            previous=self._records[-1].hash if self._records else log_root(CLUSTER),
            statement=statement,
            signed_by=by,
            written_unix_seconds=at_unix_seconds,
        )
        self._records.append(sign_record(record, signer))
        return self._records[-1]


def _admission(
    identity: NodeIdentity, uses: int, founder: NodeIdentity, signer: Signer
) -> SignedAdmission:
    record = record_admission(
        identity, uses, admitted_by=founder.node_id, now_unix_seconds=UNIX_BEGIN_SECONDS
    )
    return sign_admission(record, signer)
