"""The operator record of a fallback: a limit that applies unless every feed is known to work.

The record is separate from the budget, so an emergency cut never removes a fallback. Agents before
0.5.0 store and relay it unread.
"""

from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from enum import StrEnum
from typing import NamedTuple

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_array, read_number, read_printable
from cluster.identity._log_history import History
from cluster.identity.operator_records import OpaqueCommand, SignedRecord
from cluster.rack.ledger.commands import read_domain_id
from cluster.rack.meter import METER_ID_CHARACTERS_MAX, RACK_METERS_MAX
from cluster.rack.units import WATTS_MAX, PowerDomainId

FALLBACK_KIND = "power-fallback"


class Fallback(NamedTuple):
    """The watts that remain when a feed is lost, and the sorted IDs of the feeds' meters."""

    watts: int
    feeds: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.watts:,} W for feeds {', '.join(self.feeds)}"


class Origin(StrEnum):
    """Who set a bound. Only a reduction by hand is a cut, which a site file does not undo."""

    HAND = "hand"
    FILE = "file"
    UNDO = "undo"
    """A site file that was applied with `--undo-cuts`."""


def encode_fallback(
    domain_id: PowerDomainId, fallback: Fallback | None, origin: Origin = Origin.HAND
) -> OpaqueCommand:
    """Return the statement that sets a domain's fallback, or removes it."""
    later = () if origin is Origin.HAND else (origin.value,)
    body = encode_document((domain_id, *(fallback or (None, ())), *later))
    return OpaqueCommand(kind=FALLBACK_KIND, body=body)


def fallback_history(
    records: Iterable[SignedRecord], domain_id: PowerDomainId
) -> list[tuple[int, Origin]]:
    """Return the watts of a domain's fallbacks since it last had none."""
    history: list[tuple[int, Origin]] = []
    for signed in records:
        statement = signed.record.statement
        if not isinstance(statement, OpaqueCommand) or statement.kind != FALLBACK_KIND:
            continue
        with suppress(Malformed):
            key, fallback = decode_fallback(statement.body)
            if key == domain_id and fallback is None:
                history.clear()
            elif key == domain_id and fallback is not None:
                later = decode_document(statement.body)[3:4]
                origins = (origin for origin in Origin if origin.value in later)
                history.append((fallback.watts, next(origins, Origin.HAND)))
    return history


def decode_fallback(body: bytes) -> tuple[PowerDomainId, Fallback | None]:
    """Decode the body of a record, or raise `Malformed`. Extra fields are ignored."""
    match decode_document(body):
        case (name, None, *_):
            return read_domain_id(name), None
        case (name, watts, feeds, *_) if feeds:
            items = read_array(feeds, RACK_METERS_MAX)
            names = {read_printable(one, METER_ID_CHARACTERS_MAX) for one in items}
            return read_domain_id(name), Fallback(read_number(watts, WATTS_MAX), (*sorted(names),))
        case _:
            raise Malformed("invalid fallback record")


def read_fallbacks(
    records: Iterable[SignedRecord], history: History
) -> dict[PowerDomainId, Fallback | None]:
    """Return each domain's fallback. Of concurrent records, the lowest applies."""
    by_domain: dict[PowerDomainId, list[SignedRecord]] = defaultdict(list)
    values: dict[bytes, Fallback | None] = {}
    for signed in records:
        statement = signed.record.statement
        if isinstance(statement, OpaqueCommand) and statement.kind == FALLBACK_KIND:
            with suppress(Malformed):
                domain_id, values[signed.hash] = decode_fallback(statement.body)
                by_domain[domain_id].append(signed)
    return {
        key: min(filter(None, (values[one.hash] for one in history.latest(signed))), default=None)
        for key, signed in by_domain.items()
    }
