"""Cluster creation, invites, node enrolment and renewal. Every issued certificate is validated.

A cluster has one certificate *authority* (CA). The CA signs operators' certificates and *invites*.
An invite is a small CA for one rack, and its *token* includes its private key, so a new node can
issue its own certificate without contacting anyone. A *delegated issuer* is a similar CA that a
member holds to renew other members' certificates. *Seeds* are the addresses through which a new
node finds the cluster.
"""

from collections.abc import Sequence
from dataclasses import field

from cluster.base.errors import Misuse, PeerFault
from cluster.base.ids import ANY_NAME, POWER, WORK, ClusterName, NamePrefix, NodeName, RackId, Role
from cluster.base.signatures import RandomBytes
from cluster.base.structs import dataclass, replace
from cluster.identity.certificates import ParsedCertificate
from cluster.identity.chains import (
    IssuingRights,
    NodeIdentity,
    OperatorIdentity,
    TrustedAuthority,
    validate_authority,
    validate_issuer,
    validate_node,
    validate_operator,
)
from cluster.identity.extensions import CertificateKind, CertificateTerms
from cluster.identity.keyring import Ed25519Signer, Ed25519Verifier, read_certificate
from cluster.identity.permissions import Permissions
from cluster.identity.refusals import ValidationFailure
from cluster.identity.templates import (
    AUTHORITY_LIFETIME_DAYS,
    INVITE_LIFETIME_DAYS,
    OPERATOR_LIFETIME_DAYS,
    authority_template,
    invite_template,
    issuer_template,
    new_serial,
    node_template,
    operator_template,
    window_from,
    window_within,
)
from cluster.identity.tokens import InviteToken, parse_seed

DEFAULT_ROLES = (POWER, WORK)
_VERIFIER = Ed25519Verifier()


class CredentialRejected(PeerFault):
    """A token or certificate failed validation; `refused` names the rule."""

    def __init__(self, refused: ValidationFailure) -> None:
        super().__init__(refused.line)
        self.refused = refused


@dataclass(frozen=True, slots=True, kw_only=True)
class AuthorityKeys:
    """The cluster CA's certificate and private key."""

    authority: TrustedAuthority
    signer: Ed25519Signer


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorKeys:
    """An operator's identity, certificate and private key."""

    operator: OperatorIdentity
    certificate: ParsedCertificate
    signer: Ed25519Signer


@dataclass(frozen=True, slots=True, kw_only=True)
class IssuerKeys:
    """A delegated issuer's permissions, certificate and private key."""

    rights: IssuingRights
    certificate: ParsedCertificate
    signer: Ed25519Signer


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenedInvite:
    """A validated invite token, including its private key."""

    authority: TrustedAuthority
    rights: IssuingRights
    certificate: ParsedCertificate
    signer: Ed25519Signer = field(repr=False)
    seeds: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeKeys:
    """A node's private key and certificate chain."""

    authority: TrustedAuthority
    identity: NodeIdentity
    chain: tuple[ParsedCertificate, ...]
    """The node's certificate, then its issuer's."""
    signer: Ed25519Signer
    seeds: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class InviteOptions:
    """Options for a new invite."""

    rack: RackId
    ttl_seconds: int
    roles: tuple[Role, ...] = DEFAULT_ROLES
    name_prefix: NamePrefix = ANY_NAME
    uses: int | None = None
    needs_approval: bool = False
    may_found: bool = False
    """Lets the cluster's first node admit itself. Requires `uses=1`."""
    lifetime_days: int = INVITE_LIFETIME_DAYS


def create_authority(
    name: ClusterName, *, now_unix_seconds: int, random_bytes: RandomBytes
) -> AuthorityKeys:
    """Create a cluster CA."""
    signer = Ed25519Signer.generate(random_bytes)
    template = authority_template(
        name,
        public_key=signer.public_key,
        serial=new_serial(random_bytes),
        window=window_from(now_unix_seconds, AUTHORITY_LIFETIME_DAYS),
    )
    authority = _assert_valid(validate_authority(signer.issue(template), _VERIFIER))
    return AuthorityKeys(authority=authority, signer=signer)


def add_operator(
    keys: AuthorityKeys,
    name: NodeName,
    *,
    now_unix_seconds: int,
    random_bytes: RandomBytes,
    permissions: Permissions | None = None,
    ttl_seconds: int | None = None,
) -> OperatorKeys:
    """Generate an operator key and a CA-signed certificate; by default an admin's."""
    signer = Ed25519Signer.generate(random_bytes)
    root = keys.authority.certificate
    window = window_from(now_unix_seconds, OPERATOR_LIFETIME_DAYS)
    if ttl_seconds is not None:
        window = replace(window, end_unix_seconds=now_unix_seconds + ttl_seconds)
    template = operator_template(
        name,
        public_key=signer.public_key,
        serial=new_serial(random_bytes),
        window=window_within(window, root.window),
        permissions=permissions,
    )
    certificate = keys.signer.issue(template, root)
    operator = _assert_valid(
        validate_operator(certificate, keys.authority, _VERIFIER, allow_restricted=True)
    )
    return OperatorKeys(operator=operator, certificate=certificate, signer=signer)


def issue_invite(
    keys: AuthorityKeys,
    options: InviteOptions,
    *,
    seeds: Sequence[str] = (),
    now_unix_seconds: int,
    random_bytes: RandomBytes,
) -> InviteToken:
    """Issue an invite token, which holds the only copy of the invite's private key."""
    if options.may_found and options.uses != 1:
        raise Misuse("a founding invite must have exactly one use")
    if options.ttl_seconds <= 0:
        raise Misuse("invite TTL must be positive")
    signer = Ed25519Signer.generate(random_bytes)
    root = keys.authority.certificate
    template = invite_template(
        options.rack,
        terms=CertificateTerms(
            kind=CertificateKind.INVITE,
            roles=tuple(sorted(set(options.roles))),
            name_prefix=options.name_prefix,
            admit_until_unix_seconds=now_unix_seconds + options.ttl_seconds,
            uses=options.uses,
            needs_approval=options.needs_approval,
            may_found=options.may_found,
        ),
        public_key=signer.public_key,
        serial=new_serial(random_bytes),
        window=window_within(window_from(now_unix_seconds, options.lifetime_days), root.window),
    )
    certificate = keys.signer.issue(template, root)
    _assert_valid(validate_issuer(certificate, keys.authority, _VERIFIER))
    return InviteToken(
        authority_der=root.der,
        invite_der=certificate.der,
        invite_seed=signer.to_seed(),
        seeds=tuple(parse_seed(seed) for seed in seeds),
    )


def delegate_issuer(
    keys: AuthorityKeys,
    racks: Sequence[RackId],
    *,
    roles: tuple[Role, ...] = DEFAULT_ROLES,
    now_unix_seconds: int,
    random_bytes: RandomBytes,
    lifetime_days: int = INVITE_LIFETIME_DAYS,
) -> IssuerKeys:
    """Issue credentials that let a member renew other members' certificates."""
    signer = Ed25519Signer.generate(random_bytes)
    root = keys.authority.certificate
    template = issuer_template(
        racks,
        roles=tuple(sorted(set(roles))),
        public_key=signer.public_key,
        serial=new_serial(random_bytes),
        window=window_within(window_from(now_unix_seconds, lifetime_days), root.window),
    )
    certificate = keys.signer.issue(template, root)
    rights = _assert_valid(validate_issuer(certificate, keys.authority, _VERIFIER))
    return IssuerKeys(rights=rights, certificate=certificate, signer=signer)


def open_invite(token: InviteToken) -> OpenedInvite:
    """Validate a token against the CA that it contains, or raise `PeerFault`."""
    authority = _accepted(validate_authority(read_certificate(token.authority_der), _VERIFIER))
    certificate = read_certificate(token.invite_der)
    rights = _accepted(validate_issuer(certificate, authority, _VERIFIER))
    signer = Ed25519Signer.from_seed(token.invite_seed)
    if rights.kind is not CertificateKind.INVITE or signer.public_key != certificate.public_key:
        raise PeerFault(
            "the invite token's key does not match its certificate; create a new invite"
        )
    return OpenedInvite(
        authority=authority,
        rights=rights,
        certificate=certificate,
        signer=signer,
        seeds=token.seeds,
    )


def join(
    invite: OpenedInvite, name: NodeName, *, now_unix_seconds: int, random_bytes: RandomBytes
) -> NodeKeys:
    """Generate a node key and certificate. The caller must then discard the invite.

    Raises:
        CredentialRejected: the invite has expired or does not allow this node.
    """
    signer = Ed25519Signer.generate(random_bytes)
    return _enrol(invite, name, signer, now_unix_seconds, random_bytes)


def renew(
    node: NodeKeys, invite: OpenedInvite, *, now_unix_seconds: int, random_bytes: RandomBytes
) -> NodeKeys:
    """Renew a node's certificate and seeds with a new invite, keeping its key and name.

    Raises:
        CredentialRejected: the invite has expired or does not allow this node.
        PeerFault: the invite is for another cluster.
    """
    if invite.authority.cluster_id != node.authority.cluster_id:
        raise PeerFault(
            f"the invite is for cluster {invite.authority.name} "
            f"({invite.authority.cluster_id.short}); this node belongs to {node.authority.name} "
            f"({node.authority.cluster_id.short})"
        )
    renewed = _enrol(invite, node.identity.name, node.signer, now_unix_seconds, random_bytes)
    return renewed if renewed.seeds else replace(renewed, seeds=node.seeds)


def renew_by_issuer(
    issuer: IssuerKeys,
    node: NodeIdentity,
    authority: TrustedAuthority,
    *,
    now_unix_seconds: int,
    random_bytes: RandomBytes,
) -> ParsedCertificate:
    """Renew a member's certificate with a delegated issuer, keeping its identity.

    Raises:
        CredentialRejected: the issuer does not cover the node's rack or roles.
    """
    # Start just after the old certificate did, so the new one is valid even if this clock is ahead.
    window = window_from(now_unix_seconds, INVITE_LIFETIME_DAYS)
    begin = min(window.begin_unix_seconds, node.window.begin_unix_seconds + 1)
    template = node_template(
        node.name,
        node.rack,
        roles=node.roles,
        public_key=node.public_key,
        serial=new_serial(random_bytes),
        window=window_within(replace(window, begin_unix_seconds=begin), issuer.certificate.window),
    )
    certificate = issuer.signer.issue(template, issuer.certificate)
    _accepted(validate_node((certificate, issuer.certificate), authority, _VERIFIER))
    return certificate


def adopt(node: NodeKeys, chain: tuple[ParsedCertificate, ...]) -> NodeKeys:
    """Return the node's credentials with a chain renewed by a delegated issuer.

    Raises:
        CredentialRejected: the chain is invalid.
        PeerFault: the identity differs or the expiry is not extended.
    """
    identity = _accepted(validate_node(chain, node.authority, _VERIFIER))
    current = node.identity
    expected = (current.node_id, current.name, current.rack, current.roles)
    if (identity.node_id, identity.name, identity.rack, identity.roles) != expected:
        raise PeerFault("the new certificate does not match this node's key, name, rack and roles")
    if identity.window.end_unix_seconds <= current.window.end_unix_seconds:
        raise PeerFault(
            "renewal would not extend the certificate because the delegated issuer is expiring; "
            "create a new issuer with `esnode cluster issuer make`"
        )
    return replace(node, identity=identity, chain=chain)


def _enrol(
    invite: OpenedInvite,
    name: NodeName,
    signer: Ed25519Signer,
    now_unix_seconds: int,
    random_bytes: RandomBytes,
) -> NodeKeys:
    from cluster.identity.admission_rules import check_time

    if refused := check_time(invite.rights, name, now_unix_seconds):
        raise CredentialRejected(refused)
    template = node_template(
        name,
        invite.rights.racks[0],
        roles=invite.rights.terms.roles,
        public_key=signer.public_key,
        serial=new_serial(random_bytes),
        window=window_within(
            window_from(now_unix_seconds, INVITE_LIFETIME_DAYS), invite.certificate.window
        ),
    )
    chain = (invite.signer.issue(template, invite.certificate), invite.certificate)
    identity = _accepted(validate_node(chain, invite.authority, _VERIFIER))
    return NodeKeys(
        authority=invite.authority,
        identity=identity,
        chain=chain,
        signer=signer,
        seeds=invite.seeds,
    )


def _accepted[Validated](result: Validated | ValidationFailure) -> Validated:
    if isinstance(result, ValidationFailure):
        raise CredentialRejected(result)
    return result


def _assert_valid[Validated](result: Validated | ValidationFailure) -> Validated:
    """Raise `Misuse` if a locally issued certificate failed validation."""
    if isinstance(result, ValidationFailure):
        raise Misuse(f"issued an invalid certificate: {result.line}")
    return result
