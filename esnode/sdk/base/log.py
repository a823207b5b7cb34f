"""Reads, verifies and appends to the operator log.

The agent only relays records. Verification and signing happen here, by the rules that members
apply.

The log is a hash chain of signed cluster-wide commands. Two operators who sign at the same time
*fork* it, so that it has several *heads*. The next record extends the longest branch, and is
preceded by records that *merge* the other heads. Temporary limits are *detached* records: they are
signed in the same way, but are not part of the chain.

The *authority* key is the cluster's root key. It certifies operator keys, which must be registered
in the log before they can sign.
"""

import base64
import binascii
from collections.abc import Iterable, Sequence
from dataclasses import field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from cluster.base.errors import Malformed, PeerFault
from cluster.base.ids import OperatorId
from cluster.base.structs import dataclass, replace
from cluster.identity.keyring import Ed25519Verifier, read_certificate
from cluster.identity.limit_log import LimitLog, check_permission, read_limit_log
from cluster.identity.limit_records import (
    LIMITS_PER_KEY_MAX,
    LimitAdded,
    LimitCancelled,
    TemporaryLimit,
    decode_limit_command,
    encode_limit_command,
)
from cluster.identity.log_history import CLUSTER, encode_merges, log_position, merged_heads
from cluster.identity.operator_log import OperatorLog, extend_log, read_log
from cluster.identity.operator_records import (
    CertificateRevoked,
    OperatorAdded,
    OperatorRecord,
    OperatorStatement,
    SignedRecord,
    log_root,
    read_signed_record,
    sign_record,
)
from cluster.identity.permissions import OperatorRole
from cluster.identity.refusals import ValidationFailure, ValidationRule
from cluster.power.domain_ids import rack_domain_id
from esnode.client import AgentEndpoint, AgentForbids, AgentRefused
from esnode.client.routes import fetch
from esnode.model.documents.cluster import ClusterStatus
from esnode.model.documents.membership import LoggedRecord, OperatorLogDocument
from esnode.model.routes.cluster import OPERATOR_LOG, SUBMIT_RECORD

if TYPE_CHECKING:
    from cluster.identity.chains import TrustedAuthority
    from cluster.identity.credentials import OperatorCredentials
    from cluster.identity.enrolment import AuthorityKeys, OperatorKeys

POST_PATH = "/v1/control/cluster/records"


class CannotSign(PeerFault):
    """The required key is missing or not authorized."""


class _KeyExpired(AgentForbids, CannotSign):
    """The key is outside its validity period."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifiedLog:
    """The agent's operator log, verified against the authority certificate."""

    signed: tuple[SignedRecord, ...]
    """The chain's records as the agent sent them, including any that verification refused."""
    log: OperatorLog
    waiting: int
    """Number of records whose predecessor is missing."""
    limit_log: LimitLog = field(default_factory=LimitLog)
    """The temporary limits, from the detached records."""


def refresh_log(
    endpoint: AgentEndpoint, authority: "TrustedAuthority", known: VerifiedLog | None
) -> VerifiedLog:
    """Fetch and verify the records that follow the known ones."""
    position = log_position(known.signed if known else ())
    document = fetch(endpoint, OPERATOR_LOG, query={"after": position})
    return verify_log(document, authority, known)


def verify_log(
    document: OperatorLogDocument, authority: "TrustedAuthority", known: VerifiedLog | None = None
) -> VerifiedLog:
    """Parse and verify the operator log, or the part of it that follows `known`.

    Raises:
        AgentRefused: the log is malformed.
        PeerFault: the log belongs to another cluster.
    """
    try:
        signed = _read_records(document["records"])
        detached = _read_records(document.get("limit_records", ()))
    except (Malformed, KeyError, TypeError) as error:
        raise AgentRefused(f"the agent's operator log cannot be read: {error}") from None
    for record in signed:
        if record.record.cluster_id != authority.cluster_id:
            raise PeerFault(
                f"the agent is in cluster {record.record.cluster_id.short}, but the keys belong to "
                f"{authority.name} ({authority.cluster_id.short})"
            )
    if known is not None and document.get("skipped"):
        log = _verify_more(known, signed, authority)
        signed = known.signed + signed
    else:
        log = verified_log_of(signed, authority)
    return VerifiedLog(
        signed=signed,
        log=log,
        waiting=max(len(log.waiting), _waiting(document)),
        limit_log=read_limit_log(detached, authority, log.operators, Ed25519Verifier()),
    )


def log_heads(verified: VerifiedLog) -> frozenset[str]:
    """Return the hashes of the records that have no successor."""
    return frozenset(record.hash.hex() for record in verified.log.heads)


def last_record(verified: VerifiedLog) -> SignedRecord | None:
    """Return the head of the longest branch, so that only one branch of a fork grows."""
    return max(verified.log.heads, key=lambda record: record.record.sequence, default=None)


def other_heads(verified: VerifiedLog) -> tuple[bytes, ...]:
    """Return the hashes of the heads that the next record does not extend."""
    last = last_record(verified)
    return tuple(record.hash for record in verified.log.heads if record is not last)


def _unmerged_heads(verified: VerifiedLog, statement: OperatorStatement) -> tuple[bytes, ...]:
    merged = verified.log.merged.union(merged_heads(statement))
    return tuple(head for head in other_heads(verified) if head not in merged)


def next_records(
    verified: VerifiedLog,
    credentials: "OperatorCredentials",
    statement: OperatorStatement,
    *,
    by_authority: bool,
    now_unix_seconds: int,
) -> tuple[SignedRecord, ...]:
    """Sign a statement as the next record, after any that register the key or merge a fork.

    Raises:
        CannotSign: the key is missing, or members would reject the record.
        AgentForbids: the key's role does not allow the statement.
    """
    authority = credentials.authority
    statements: list[tuple[OperatorStatement, OperatorKeys | AuthorityKeys]] = []
    if by_authority or credentials.operator_keys is None:
        if credentials.authority_keys is None:
            if by_authority:
                problem = "this command requires the authority key"
            else:
                problem = "no signing key was found"
            raise CannotSign(f"{problem}; restore authority.key to the operator directory")
        # A revocation spares only what the authority itself has merged.
        is_revocation = isinstance(statement, CertificateRevoked)
        heads = other_heads(verified) if is_revocation else _unmerged_heads(verified, statement)
        earlier = encode_merges(heads)
        statements += ((entry, credentials.authority_keys) for entry in (*earlier, statement))
    else:
        operator_keys = credentials.operator_keys
        registration = OperatorAdded(certificate_der=operator_keys.certificate.der)
        if (
            operator_keys.operator.operator_id not in verified.log.operators
            and statement != registration
        ):
            _check_unrestricted(operator_keys)
            statements.append((registration, operator_keys))
        scope = next(map(rack_domain_id, operator_keys.operator.permissions.racks), CLUSTER)
        heads = () if statement == registration else _unmerged_heads(verified, statement)
        statements += (
            (entry, operator_keys) for entry in (*encode_merges(heads, scope), statement)
        )
    new_records: list[SignedRecord] = []
    previous = last_record(verified)
    for entry, keys in statements:
        record = OperatorRecord(
            cluster_id=authority.cluster_id,
            sequence=1 if previous is None else previous.record.sequence + 1,
            previous=log_root(authority.cluster_id) if previous is None else previous.hash,
            statement=entry,
            signed_by=OperatorId.of_public_key(keys.signer.public_key),
            written_unix_seconds=now_unix_seconds,
        )
        previous = sign_record(record, keys.signer)
        new_records.append(previous)
    _check_accepted(verified, new_records, authority)
    return tuple(new_records)


def limit_records(
    verified: VerifiedLog,
    credentials: "OperatorCredentials",
    command: LimitAdded | LimitCancelled,
    *,
    now_unix_seconds: int,
) -> tuple[SignedRecord, ...]:
    """Sign a detached record, after a registration record if the operator is new.

    Raises:
        CannotSign, AgentForbids: as `next_records`.

    A *detached* record is outside the log's chain: it has no sequence number and no predecessor.
    """
    authority = credentials.authority
    operator_keys = credentials.operator_keys
    keys = operator_keys or credentials.authority_keys
    if keys is None:
        raise CannotSign("no signing key was found; restore operator.key to the operator directory")
    operators = dict(verified.log.operators)
    before = tuple[SignedRecord, ...]()
    if operator_keys is not None and operator_keys.operator.operator_id not in operators:
        _check_unrestricted(operator_keys)
        registration = OperatorAdded(certificate_der=operator_keys.certificate.der)
        before = next_records(
            verified,
            credentials,
            registration,
            by_authority=False,
            now_unix_seconds=now_unix_seconds,
        )
        operators[operator_keys.operator.operator_id] = operator_keys.operator
    record = OperatorRecord(
        cluster_id=authority.cluster_id,
        sequence=0,
        previous=b"",
        statement=encode_limit_command(command),
        signed_by=OperatorId.of_public_key(keys.signer.public_key),
        written_unix_seconds=now_unix_seconds,
    )
    signed = sign_record(record, keys.signer)

    # Read the log as every agent will, to see whether this record is refused or displaces another.
    records = (*verified.limit_log.records, signed)
    result = read_limit_log(records, authority, operators, Ed25519Verifier())
    if signed.hash in result.refused:
        _reject(result.refused[signed.hash])
    if isinstance(command, LimitAdded):
        for limit in verified.limit_log.limits:
            if limit.hash in result.refused and limit.is_pending(now_unix_seconds):
                raise CannotSign(
                    f"a key keeps {LIMITS_PER_KEY_MAX} limits, and this one would displace "
                    f"{limit.id}, which is not over; cancel that limit or use another key"
                )
    return (*before, signed)


def check_limit_allowed(
    verified: VerifiedLog, keys: "OperatorCredentials", subject: LimitAdded | TemporaryLimit
) -> None:
    """Check, without signing, that the key may add these terms or cancel this limit."""
    if (operator_keys := keys.operator_keys) is None:
        return
    if operator_keys.operator.operator_id not in verified.log.operators:
        _check_unrestricted(operator_keys)
    if refused := check_permission(operator_keys.operator, subject):
        _reject(refused)


def renewed_cancellations(
    log: VerifiedLog, authority: "AuthorityKeys", serial: int, now_unix_seconds: int
) -> list[SignedRecord]:
    """Sign an operator's cancellations with the authority key, so that they outlast its removal."""
    revoked = {
        operator_id
        for operator_id, operator in log.log.operators.items()
        if operator.serial == serial and operator.permissions.role is not OperatorRole.CURTAIL
    }
    finished = {
        limit.hash
        for limit in log.limit_log.limits
        if limit.signed_by in revoked
        or limit.terms.end_unix_seconds + limit.terms.ramp_seconds < now_unix_seconds
    }
    signer = OperatorId.of_public_key(authority.signer.public_key)
    renewed = []
    for record in (
        signed.record for signed in log.limit_log.records if signed.record.signed_by in revoked
    ):
        command = decode_limit_command(record.statement)
        if isinstance(command, LimitCancelled) and command.limit_hash not in finished:
            renewed.append(sign_record(replace(record, signed_by=signer), authority.signer))
    return renewed


def _check_unrestricted(keys: "OperatorKeys") -> None:
    """Only an admin key can register itself."""
    if keys.operator.permissions.is_restricted:
        raise AgentForbids(
            f"the key of operator {keys.operator.name} is revoked, or has not reached this node "
            "yet; see `esnode cluster operator list`"
        )


def _reject(refused: ValidationFailure) -> NoReturn:
    if refused.rule is ValidationRule.ROLES:
        raise AgentForbids(refused.line)
    error = _KeyExpired if refused.rule is ValidationRule.LIFETIME else CannotSign
    raise error(f"members would reject the record: {refused.line}")


def post_records(endpoint: AgentEndpoint, records: Sequence[SignedRecord]) -> list[str]:
    """Submit records in order and return the agent's summary of each.

    Raises:
        AgentUnreachable, AgentRefused: as `esnode.client.request_document`.
    """
    lines = []
    for signed in records:
        answer = fetch(
            endpoint,
            SUBMIT_RECORD,
            body={
                "payload": base64.b64encode(signed.payload).decode(),
                "signature": base64.b64encode(signed.signature).decode(),
            },
        )
        lines.append(str(answer["line"]))
    return lines


def check_cluster(status: ClusterStatus, authority: "TrustedAuthority", folder: Path) -> None:
    """Raise `PeerFault` unless the keys belong to the agent's cluster."""
    cluster_status = status["cluster"]
    if cluster_status["id"] != str(authority.cluster_id):
        raise PeerFault(
            f"the agent is in cluster {cluster_status['name']} "
            f"({str(cluster_status['id'])[:8]}), {folder} holds the "
            f"keys of {authority.name} ({authority.cluster_id.short}); choose with --cluster"
        )


def _check_accepted(
    operator_log: VerifiedLog, new_records: Sequence[SignedRecord], authority: "TrustedAuthority"
) -> None:
    """Verify the new records as every member will."""
    log = _verify_more(operator_log, new_records, authority)
    new_hashes = {record.hash for record in new_records}
    for signed, refused in log.refused:
        if signed.hash in new_hashes:
            _reject(refused)
    if not new_hashes <= {record.hash for record in log.records}:
        raise CannotSign("cannot append the record: the agent's log has a gap; try again later")


def _verify_more(
    known: VerifiedLog, new: Sequence[SignedRecord], authority: "TrustedAuthority"
) -> OperatorLog:
    extended = extend_log(known.log, new, authority, Ed25519Verifier()) if new else known.log
    return extended or verified_log_of((*known.signed, *new), authority)


def verified_log_of(signed: Sequence[SignedRecord], authority: "TrustedAuthority") -> OperatorLog:
    """Verify a whole log with as few signature checks as possible.

    Each record contains the hash of its predecessor. So a key's last signature on a branch also
    covers that key's earlier records there, and these need no check of their own. If the shortcut
    could have hidden an invalid signature, the log is verified again in full.
    """
    later_signers: dict[bytes, frozenset[OperatorId]] = {}
    covered = []
    for entry in reversed(signed):
        signers = later_signers.pop(entry.hash, frozenset())
        if entry.record.signed_by in signers:
            covered.append(entry)
        else:
            signers |= {entry.record.signed_by}
        later_signers.setdefault(entry.record.previous, signers)
    read = partial(
        read_log, signed, authority, verifier=Ed25519Verifier(), read_certificate=read_certificate
    )
    log = read(verified=covered)
    # Only this refusal implies a valid signature. A second copy could hide an invalid one.
    is_sound = all(failure.rule is ValidationRule.REVOKED_OPERATOR for _, failure in log.refused)
    has_duplicates = len({entry.hash for entry in signed}) != len(signed)
    return log if is_sound and not has_duplicates else read()


def _read_records(records: Iterable[LoggedRecord]) -> tuple[SignedRecord, ...]:
    return tuple(
        read_signed_record(_decode(record["payload"]), _decode(record["signature"]))
        for record in records
    )


def _decode(text: object) -> bytes:
    if not isinstance(text, str):
        raise Malformed("a record has no payload or signature")
    try:
        return base64.b64decode(text, validate=True)
    except binascii.Error, ValueError:
        raise Malformed("a record is not base64") from None


def _waiting(document: OperatorLogDocument) -> int:
    value: object = document.get("waiting")
    return value if isinstance(value, int) else 0
