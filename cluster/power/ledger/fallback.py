"""The operator record of a fallback: a limit that applies unless every feed is known to work.

A rack or row (a *domain*) with redundant feeds may have a budget above what remains when one feed
fails. Its *fallback* is the lower budget for that case. A *cut* is a reduction that an operator has
made by hand, and that automation must not undo.

The record is separate from the budget, so an emergency cut never removes a fallback. Agents before
0.5.0 store and relay it unread.

The body is this array: domain ID, watts, feeds, and optionally the origin, the peak and the domain
that it follows. Agents before 0.8.0 skip the last two, and so bound the caps by the watts.
"""

from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from enum import StrEnum
from typing import NamedTuple

from cluster.base.codec import Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_array, read_number, read_printable
from cluster.identity.log_history import History
from cluster.identity.operator_records import OpaqueCommand, SignedRecord
from cluster.power.ledger.commands import read_domain_id
from cluster.power.meter import METER_ID_CHARACTERS_MAX, RACK_METERS_MAX
from cluster.power.units import WATTS_MAX, PowerDomainId

FALLBACK_KIND = "power-fallback"


class Fallback(NamedTuple):
    """The watts that remain when a feed is lost, and the sorted IDs of the feeds' meters."""

    watts: int
    feeds: tuple[str, ...]
    peak_watts: int = 0
    """Set if the fallback restores a breaker's ratings. It then bounds the caps, and `watts` bound
    each minute's mean."""
    follows: PowerDomainId | None = None
    """Of a circuit: the rack or busway whose fallback decides when this one applies."""

    def __str__(self) -> str:
        peak = f" with a peak of {self.peak_watts:,} W" if self.peak_watts > self.watts else ""
        return f"{self.watts:,} W{peak} for feeds {', '.join(self.feeds)}"

    @property
    def restores_rating(self) -> bool:
        """Whether the domain may exceed its breakers' ratings while this fallback is lifted."""
        return bool(self.peak_watts)

    @property
    def caps_watts(self) -> int:
        """What the caps may total while the fallback applies."""
        return self.peak_watts or self.watts

    def at_most(self, watts: int) -> Fallback:
        """Return the fallback with no bound above these watts."""
        return self._replace(watts=min(self.watts, watts), peak_watts=min(self.peak_watts, watts))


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
    fields: list[Value] = [domain_id, None, ()]
    if fallback is not None:
        fields = [domain_id, fallback.watts, fallback.feeds]
    if fallback is not None and fallback.restores_rating:
        fields += [origin.value, fallback.peak_watts, fallback.follows]
    elif origin is not Origin.HAND:
        fields.append(origin.value)
    return OpaqueCommand(kind=FALLBACK_KIND, body=encode_document(fields))


def fallback_history(
    records: Iterable[SignedRecord], domain_id: PowerDomainId
) -> list[tuple[int, Origin]]:
    """Return the bounds on the caps of a domain's fallbacks since it last had none."""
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
                history.append((fallback.caps_watts, _origin_of(statement.body)))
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
        case (name, watts, feeds, *optional) if feeds:
            items = read_array(feeds, RACK_METERS_MAX)
            meter_ids = {read_printable(item, METER_ID_CHARACTERS_MAX) for item in items}
            fallback = Fallback(read_number(watts, WATTS_MAX), tuple(sorted(meter_ids)))
            return read_domain_id(name), _with_rating(fallback, tuple(optional))
        case _:
            raise Malformed("invalid fallback record")


def _with_rating(fallback: Fallback, optional: Value) -> Fallback:
    """Add the peak. If it is invalid, the record stays strict, as it is for older agents."""
    match optional:
        case (_, peak, follows, *_):
            with suppress(Malformed):
                return fallback._replace(
                    peak_watts=read_number(peak, WATTS_MAX, at_least=fallback.watts),
                    follows=None if follows is None else read_domain_id(follows),
                )
        case _:
            pass
    return fallback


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
        fallbacks[domain_id] = lowest_fallback(list(filter(None, latest)))
    return fallbacks


def lowest_fallback(concurrent: list[Fallback]) -> Fallback | None:
    """Merge concurrent fallbacks into one that is no higher than any of them."""
    if not concurrent:
        return None
    lowest = min(
        concurrent, key=lambda one: (one.watts, one.feeds, one.peak_watts, str(one.follows))
    )
    return lowest.at_most(min(one.caps_watts for one in concurrent))
