"""The operator record that marks racks as half-way through a change of several records.

A command signs it before its first change, and again after its last. In between, and after an
interruption, the status of those racks is not healthy.

The body is this array: subject, format, whether the change is open, racks. The subject of one rack
is its domain's ID, so that a key which is restricted to that rack may sign the record.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from functools import cache

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_array, read_printable
from cluster.identity.operator_log import cached_per_log
from cluster.identity.operator_records import OpaqueCommand, SignedRecord
from cluster.power.domain_ids import is_rack_domain, rack_domain_id
from cluster.power.ledger.commands import NAME_CHARACTERS_MAX

INTENT_KIND = "power-intent"
_FORMAT = 1
_RACKS_MAX = 400
"""Of one record, which has room for that many of the longest names."""


def encode_intents(
    racks: Collection[str], *, is_open: bool, is_key_restricted: bool = False
) -> Iterator[OpaqueCommand]:
    """Yield the statements that begin or end a change of these racks."""
    names = sorted(racks)
    size = 1 if is_key_restricted else _RACKS_MAX
    for start in range(0, len(names), size):
        first, *others = chunk = tuple(names[start : start + size])
        # Different subjects keep concurrent changes of other racks from counting as a conflict.
        subject = f"racks:{first}" if others else rack_domain_id(first)
        yield OpaqueCommand(
            kind=INTENT_KIND, body=encode_document((subject, _FORMAT, is_open, chunk))
        )


@cache  # the log keeps every record, and a merge of two branches reads all of them
def decode_intent(body: bytes) -> tuple[bool, tuple[str, ...]]:
    """Return whether the change is open, and its racks, or raise `Malformed`."""
    match decode_document(body):
        case (str() as subject, int() as version, bool() as is_open, names, *_) if (
            version == _FORMAT
        ):
            racks = tuple(
                read_printable(name, NAME_CHARACTERS_MAX) for name in read_array(names, _RACKS_MAX)
            )
            if not is_rack_domain(subject) or list(map(rack_domain_id, racks)) == [subject]:
                return is_open, racks
        case _:
            pass
    raise Malformed("invalid record of an intent")


def _updated(changing: frozenset[str], records: Iterable[SignedRecord]) -> frozenset[str]:
    for signed in records:
        statement = signed.record.statement
        if isinstance(statement, OpaqueCommand) and statement.kind == INTENT_KIND:
            with suppress(Malformed):  # every node skips the same record
                is_open, racks = decode_intent(statement.body)
                changing = changing.union(racks) if is_open else changing.difference(racks)
    return changing


changing_racks = cached_per_log(
    lambda log: _updated(frozenset(), log.records),
    lambda changing, log: _updated(changing, log.records[-1:]),
)
"""Returns the racks whose last change has begun and not ended."""
