"""Freeze records, their stable encoding in the operator log, and which racks they freeze.

An operator *freezes* a rack to stop automatic changes: its nodes move to fixed, equal power caps,
and migrations and policies pause. Both the freeze and its end are signed records in the *operator
log*, which every node replicates.

A freeze covers one rack or the cluster, including racks that are added later. An unfreeze names the
freezes that it lifts, so a freeze that was signed concurrently stays in force in any log order.
"""

from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import field

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_printable
from cluster.base.ids import RackId, parse_rack
from cluster.base.structs import dataclass
from cluster.identity.operator_log import OperatorLog, cached_per_log
from cluster.identity.operator_records import NOTE_CHARACTERS_MAX, OpaqueCommand
from cluster.power.domain_ids import rack_domain_id

FREEZE_KIND = "power-freeze"
"""An operator key can be restricted to one rack. Such a key may sign this record because the kind
starts with ``power-`` and the first field names the rack's domain.
"""
_CLUSTER = "cluster"


@dataclass(frozen=True, slots=True, kw_only=True)
class FreezeCommand:
    """Freezes a rack or the cluster."""

    rack: RackId | None
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class UnfreezeCommand:
    """Lifts freezes from a rack or the cluster."""

    rack: RackId | None
    lifted: tuple[bytes, ...] = field(repr=False)
    """The hashes of their records."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Freeze:
    """A freeze that is in force."""

    hash: bytes = field(repr=False)
    rack: RackId | None
    """None for the cluster."""
    except_racks: tuple[RackId, ...]
    """The racks that were unfrozen since."""
    reason: str
    operator: str
    since_unix_seconds: int

    def covers(self, rack: str) -> bool:
        """Whether this freeze applies to a rack."""
        return self.rack in (None, rack) and rack not in self.except_racks


def encode_freeze_command(command: FreezeCommand | UnfreezeCommand) -> OpaqueCommand:
    """Return the statement that an operator signs."""
    scope = _CLUSTER if command.rack is None else rack_domain_id(command.rack)
    if isinstance(command, FreezeCommand):
        body = encode_document((scope, True, command.reason))
    else:
        body = encode_document((scope, False, command.lifted))
    return OpaqueCommand(kind=FREEZE_KIND, body=body)


def decode_freeze_command(body: bytes) -> FreezeCommand | UnfreezeCommand:
    """Decode the body of a `FREEZE_KIND` record, or raise `Malformed`. Extra fields are ignored."""
    match decode_document(body):
        case (str() as scope, True, reason, *_):
            return FreezeCommand(
                rack=_read_scope(scope), reason=read_printable(reason, NOTE_CHARACTERS_MAX)
            )
        case (str() as scope, False, tuple() as lifted, *_):
            hashes = tuple(item for item in lifted if isinstance(item, bytes))
            return UnfreezeCommand(rack=_read_scope(scope), lifted=hashes)
        case _:
            raise Malformed("invalid freeze record")


def _read_scope(scope: str) -> RackId | None:
    if scope == _CLUSTER:
        return None
    if not scope.startswith("rack:"):
        raise Malformed("a freeze record names neither a rack nor the cluster")
    return parse_rack(scope.removeprefix("rack:"))


@cached_per_log
def active_freezes(log: OperatorLog) -> tuple[Freeze, ...]:
    """Return the freezes in force, in log order. Every node skips a malformed record."""
    commands = []
    for signed in log.records:
        statement = signed.record.statement
        if isinstance(statement, OpaqueCommand) and statement.kind == FREEZE_KIND:
            with suppress(Malformed):
                commands.append((signed, decode_freeze_command(statement.body)))

    # The racks from which each freeze was lifted. None stands for the whole cluster.
    lifted_from: dict[bytes, set[RackId | None]] = defaultdict(set)
    for _, command in commands:
        if isinstance(command, UnfreezeCommand):
            for record_hash in command.lifted:
                lifted_from[record_hash].add(command.rack)

    freezes = []
    # A cluster-wide freeze that was lifted only from some racks stays, with those as exceptions.
    for signed, command in commands:
        lifted = lifted_from[signed.hash]
        signer = log.operators.get(signed.record.signed_by)
        if isinstance(command, FreezeCommand) and lifted.isdisjoint({None, command.rack}):
            freezes.append(
                Freeze(
                    hash=signed.hash,
                    rack=command.rack,
                    except_racks=() if command.rack else tuple(sorted(filter(None, lifted))),
                    reason=command.reason,
                    operator=signed.record.signed_by.short if signer is None else signer.name,
                    since_unix_seconds=signed.record.written_unix_seconds,
                )
            )
    return tuple(freezes)


def freeze_of(freezes: Iterable[Freeze], rack: str) -> Freeze | None:
    """Return the earliest freeze that applies to a rack."""
    return next((freeze for freeze in freezes if freeze.covers(rack)), None)
