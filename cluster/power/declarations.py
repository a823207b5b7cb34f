"""Records of what the site file declares, and their stable encoding in the operator log.

The *site file* lists a site's power *domains*: its racks, and the rows and feeds above them. Each
domain normally has a *ledger*, in which its nodes share its budget. Applying the file signs a
*declaration* for whatever the budget records alone cannot say.

A declaration with parts describes a *divided* domain: one that is too large for a ledger, and whose
bound holds because the budgets of its parts total no more than its own. No agent enforces it.

A declaration without parts ends such a division, and marks the domain's next budget as planned, so
that it is not mistaken for an emergency cut.

A declaration may also list the meters of a domain above racks, which then replace the earlier ones.
"""

from collections.abc import Iterable

from cluster.base.codec import Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_array, read_number, read_printable
from cluster.base.structs import dataclass
from cluster.identity.operator_records import OpaqueCommand, SignedRecord
from cluster.power.meter import METER_ID_CHARACTERS_MAX, RACK_METERS_MAX
from cluster.power.units import WATTS_MAX, PowerDomainId

DECLARATION_KIND = "power-declaration"
"""An operator key can be restricted to one rack. Such a key may sign this record because the kind
starts with ``power-`` and the first field names the domain.
"""
PARTS_MAX = 200
_ID_CHARACTERS_MAX = 80


@dataclass(frozen=True, slots=True, kw_only=True)
class Declaration:
    """The budget that the site file gives a domain."""

    domain_id: PowerDomainId
    budget_watts: int
    peak_watts: int | None = None
    parts: tuple[PowerDomainId, ...] = ()
    meters: tuple[str, ...] | None = None
    """None leaves the meters as they are."""
    ends_cut: bool = False
    """The present budget, if it is this one, no longer counts as a cut."""

    @property
    def limit_watts(self) -> int:
        """What the caps may total, including the margin."""
        return self.peak_watts or self.budget_watts


def encode_declaration(declaration: Declaration) -> OpaqueCommand:
    """Return the statement that an operator signs."""
    fields: tuple[Value, ...] = (
        declaration.domain_id,
        declaration.budget_watts,
        declaration.peak_watts,
        declaration.parts,
    )
    # The last two fields are optional, and are sent only if needed.
    if declaration.ends_cut:
        fields += (declaration.meters, True)
    elif declaration.meters is not None:
        fields += (declaration.meters,)
    return OpaqueCommand(kind=DECLARATION_KIND, body=encode_document(fields))


def decode_declaration(body: bytes) -> Declaration:
    """Decode the body of a record, or raise `Malformed`. Extra fields are ignored."""
    match decode_document(body):
        case (name, watts, peak, parts, *optional_fields):
            part_names = read_array(parts, PARTS_MAX)
            return Declaration(
                domain_id=_read_domain_id(name),
                budget_watts=read_number(watts, WATTS_MAX),
                peak_watts=None if peak is None else read_number(peak, WATTS_MAX),
                parts=tuple(map(_read_domain_id, part_names)),
                meters=_read_meters(optional_fields[0]) if optional_fields else None,
                ends_cut=optional_fields[1:2] == [True],
            )
        case _:
            raise Malformed("invalid declaration record")


def _read_domain_id(value: Value) -> PowerDomainId:
    return PowerDomainId(read_printable(value, _ID_CHARACTERS_MAX))


def _read_meters(value: Value) -> tuple[str, ...] | None:
    if not isinstance(value, tuple):
        return None
    names = read_array(value, RACK_METERS_MAX)
    return tuple(read_printable(name, METER_ID_CHARACTERS_MAX) for name in names)


def declaration_of(signed: SignedRecord) -> Declaration | None:
    """Return a record's declaration; None for any other record, and for a malformed one."""
    statement = signed.record.statement
    if not isinstance(statement, OpaqueCommand) or statement.kind != DECLARATION_KIND:
        return None
    try:
        return decode_declaration(statement.body)
    except Malformed:
        return None


def divided_domains(records: Iterable[SignedRecord]) -> dict[PowerDomainId, Declaration]:
    """Return the divided domains, given valid records in log order."""
    declarations = filter(None, map(declaration_of, records))
    latest = {declaration.domain_id: declaration for declaration in declarations}
    return {
        domain_id: declaration for domain_id, declaration in latest.items() if declaration.parts
    }


def declared_meters(records: Iterable[SignedRecord]) -> dict[PowerDomainId, tuple[str, ...]]:
    """Return the IDs of each domain's meters, given valid records in log order."""
    declarations = filter(None, map(declaration_of, records))
    return {
        declaration.domain_id: declaration.meters
        for declaration in declarations
        if declaration.meters is not None
    }


def leaves_of(
    domain_id: PowerDomainId, divided: dict[PowerDomainId, Declaration]
) -> list[PowerDomainId]:
    """Return the domains with a ledger that make up a domain."""
    seen = {domain_id}
    waiting = [domain_id]
    leaves = []
    while waiting:
        current = waiting.pop()
        if current not in divided:
            leaves.append(current)
            continue
        waiting += [part for part in divided[current].parts if part not in seen]
        seen.update(divided[current].parts)
    return sorted(leaves)
