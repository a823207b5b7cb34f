"""The operator record of a fallback: a limit that applies unless every feed is known to work.

A rack or row (a *domain*) with redundant feeds may have a budget above what remains when one feed
fails. Its *fallback* is the lower budget for that case. A *cut* is a reduction that an operator has
made by hand, and that automation must not undo.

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
    watts, feeds = (None, ()) if fallback is None else fallback
    # The origin is an optional last field; a record without it was set by hand.
    origin_field = () if origin is Origin.HAND else (origin.value,)
    body = encode_document((domain_id, watts, feeds, *origin_field))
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
            record_domain_id, fallback = decode_fallback(statement.body)
            if record_domain_id != domain_id:
                continue
            if fallback is None:
                history.clear()
            else:
                history.append((fallback.watts, _origin_of(statement.body)))
    return history


def _origin_of(body: bytes) -> Origin:
    """Read a record's optional fourth field. A missing or unknown origin counts as `HAND`."""
    origin_field = decode_document(body)[3:4]
    return next((origin for origin in Origin if origin.value in origin_field), Origin.HAND)


def decode_fallback(body: bytes) -> tuple[PowerDomainId, Fallback | None]:
    """Decode the body of a record, or raise `Malformed`. Extra fields are ignored."""
    match decode_document(body):
        case (name, None, *_):
            return read_domain_id(name), None
        case (name, watts, feeds, *_) if feeds:
            items = read_array(feeds, RACK_METERS_MAX)
            meter_ids = {read_printable(item, METER_ID_CHARACTERS_MAX) for item in items}
            domain_id = read_domain_id(name)
            return domain_id, Fallback(read_number(watts, WATTS_MAX), tuple(sorted(meter_ids)))
        case _:
            raise Malformed("invalid fallback record")


def read_fallbacks(
    records: Iterable[SignedRecord], history: History
) -> dict[PowerDomainId, Fallback | None]:
    """Return each domain's fallback. Of concurrent records, the lowest applies."""
    by_domain: dict[PowerDomainId, list[SignedRecord]] = defaultdict(list)
    by_hash: dict[bytes, Fallback | None] = {}
    for signed in records:
        statement = signed.record.statement
        if isinstance(statement, OpaqueCommand) and statement.kind == FALLBACK_KIND:
            with suppress(Malformed):
                domain_id, fallback = decode_fallback(statement.body)
                by_hash[signed.hash] = fallback
                by_domain[domain_id].append(signed)

    fallbacks = {}
    for domain_id, domain_records in by_domain.items():
        latest = (by_hash[signed.hash] for signed in history.latest(domain_records))
        # None is a removal, which yields to any concurrent fallback.
        fallbacks[domain_id] = min(filter(None, latest), default=None)
    return fallbacks
