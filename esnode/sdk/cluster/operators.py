"""Creates, registers and revokes operator keys."""

import contextlib
from dataclasses import dataclass
from pathlib import Path
from secrets import token_bytes

from cluster.base.files import (
    AUTHORITY_CERTIFICATE,
    OPERATOR_CERTIFICATE,
    OPERATOR_KEY,
    create_folder,
)
from cluster.base.ids import NodeName, parse_node_name, parse_rack
from cluster.base.structs import replace
from cluster.identity.chains import OperatorIdentity
from cluster.identity.enrolment import AuthorityKeys, OperatorKeys, add_operator
from cluster.identity.extensions import RACKS_BYTES_MAX
from cluster.identity.keyring import write_certificates_pem
from cluster.identity.limit_records import TemporaryLimit, limit_id
from cluster.identity.operator_records import CertificateRevoked, OperatorAdded
from cluster.identity.permissions import OperatorRole, Permissions
from esnode.base.clock import unix_seconds
from esnode.base.inputs.ranges import expand_names
from esnode.base.times import utc_text
from esnode.client import AgentUnreachable
from esnode.sdk.base.errors import InvalidRequest, Unreachable
from esnode.sdk.base.keys import require_authority
from esnode.sdk.base.log import VerifiedLog, limit_records, log_heads
from esnode.sdk.base.plan import RecordPlan, Run
from esnode.sdk.base.session import Session


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class OperatorRemovalPlan(RecordPlan):
    """The revocation of an operator's key."""

    operator: OperatorIdentity
    keeps_limits: bool = False
    """Whether the authority key first signs the operator's temporary limits again."""

    def _execute(self, run: Run) -> bool:
        if self.keeps_limits:
            self._sign_limits_again(run)
        return super()._execute(run)

    def _sign_limits_again(self, run: Run) -> None:
        session = run.session
        require_authority(session.path, session.keys, "it is required to remove an operator")
        authority_only = replace(session.keys, operator_keys=None)
        for limit in _pending_limits(session.read_log(), self.operator):
            # With the original time, a repeated command signs the same record.
            records = limit_records(
                session.read_log(),
                authority_only,
                limit.terms,
                now_unix_seconds=limit.written_unix_seconds,
            )
            run.post(f"limit {limit.id}", records, is_last=False)
            session.note(f"temporary limit {limit.id} continues as {limit_id(records[-1].hash)}")


def _pending_limits(log: VerifiedLog, operator: OperatorIdentity) -> list[TemporaryLimit]:
    return [
        limit
        for limit in log.limit_log.limits
        if limit.signed_by == operator.operator_id and limit.is_pending(int(unix_seconds()))
    ]


def create_operator(
    session: Session,
    name: str,
    permissions: Permissions,
    *,
    path: Path | None,
    ttl_seconds: int | None,
) -> list[str]:
    """Write a new operator's key directory and register the key; return the agent's summaries."""
    requested = parse_node_name(name)
    authority = require_authority(
        session.path, session.keys, "it is required to create an operator"
    )
    _check_new(session, requested)
    if permissions.is_restricted:
        _check_racks(session, permissions)  # such a key cannot register itself later
    cluster = authority.authority.name
    path = path or Path.cwd() / f"{cluster}-{requested}"
    keys, files, registration = new_operator(authority, requested, permissions, ttl_seconds)
    create_folder(path, files)
    session.report(
        "status",
        f"keys of operator {requested} ({keys.operator.serial:x}): {path}; the operator should "
        f"store them as ~/.config/esnode/{cluster}",
    )
    expiry = utc_text(keys.operator.window.end_unix_seconds)
    session.report("status", f"the key has {permissions.describe()}; it expires at {expiry}")
    try:
        return session.submit(registration, by_authority=True)
    except AgentUnreachable as error:
        if permissions.is_restricted:
            raise Unreachable(f"{error}; delete {path} and try again") from None
        session.note(str(error))
    return [f"operator {requested} created; its first signed command registers it with the cluster"]


def new_operator(
    authority: AuthorityKeys,
    name: NodeName,
    permissions: Permissions,
    ttl_seconds: int | None = None,
) -> tuple[OperatorKeys, dict[str, bytes], OperatorAdded]:
    """Return a new key, the files of its directory, and the statement that registers it."""
    keys = add_operator(
        authority,
        name,
        now_unix_seconds=int(unix_seconds()),
        random_bytes=token_bytes,
        permissions=permissions,
        ttl_seconds=ttl_seconds,
    )
    files = {
        AUTHORITY_CERTIFICATE: write_certificates_pem(authority.authority.certificate),
        OPERATOR_CERTIFICATE: write_certificates_pem(keys.certificate),
        OPERATOR_KEY: keys.signer.to_pem(),
    }
    return (
        keys,
        files,
        OperatorAdded(
            certificate_der=keys.certificate.der, is_restricted=permissions.is_restricted
        ),
    )


def plan_operator_removal(
    session: Session, name: str, reason: str, *, keeps_limits: bool = False
) -> OperatorRemovalPlan:
    """Plan the revocation of the operator with this name, ID or serial."""
    log = session.read_log()
    operators = log.log.operators.values()
    matches = [
        operator
        for operator in operators
        if name in (operator.name, str(operator.operator_id), f"{operator.serial:x}")
    ]
    if len(matches) != 1:
        choices = ", ".join(f"{operator.name} ({operator.serial:x})" for operator in operators)
        raise InvalidRequest(
            f"{'several operators are' if matches else 'no operator is'} called {name!r} (known: "
            f"{choices or 'none'}); pass a serial. To revoke an operator who is not in the log "
            "yet, run `esnode cluster revoke --certificate SERIAL`"
        )
    (operator,) = matches
    return OperatorRemovalPlan(
        steps=(f"revoke operator {operator.name}",),
        warnings=tuple(
            f"this lifts temporary limit {limit.id} ({limit.terms.reason}); --keep-limits keeps it"
            for limit in _pending_limits(log, operator)
            if not keeps_limits
        ),
        log_heads=log_heads(log),
        statement=CertificateRevoked(serial=operator.serial, note=reason),
        by_authority=True,
        operator=operator,
        keeps_limits=keeps_limits,
    )


def parse_permissions(
    role: str,
    racks: tuple[str, ...],
    alternative: str = "make several keys, or omit --rack for a key to the whole cluster",
) -> Permissions:
    """Validate a role and its racks."""
    names = sorted({parse_rack(name) for name in expand_names(racks)})
    if names and role == OperatorRole.ADMIN:
        raise InvalidRequest("--rack needs --role curtail or --role operator")
    if (size := len(",".join(names))) > RACKS_BYTES_MAX:
        raise InvalidRequest(
            f"the names of {len(names)} racks have {size:,} characters, and a key holds at most "
            f"{RACKS_BYTES_MAX:,}; {alternative}"
        )
    return Permissions(role=OperatorRole(role), racks=tuple(names))


def _check_racks(session: Session, permissions: Permissions) -> None:
    known = {node["rack"] for node in session.status()["nodes"]}
    if unknown := [rack for rack in permissions.racks if rack not in known]:
        session.note(f"no node is in rack {', '.join(unknown)}; known: {', '.join(sorted(known))}")


def _check_new(session: Session, name: NodeName) -> None:
    """Raise if an operator of this name is known."""
    keys = session.keys.operator_keys
    serials = {} if keys is None else {keys.operator.name: keys.operator.serial}
    with contextlib.suppress(AgentUnreachable):  # reported later, when the key is registered
        operator_log = session.read_log()
        serials |= {
            identity.name: identity.serial for identity in operator_log.log.operators.values()
        }
    if name in serials:
        raise InvalidRequest(
            f"there is an operator {name} already ({serials[name]:x}): choose another name, or "
            "`esnode cluster operator remove` that one first"
        )
