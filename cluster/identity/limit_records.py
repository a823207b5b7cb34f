"""Temporary power limits as signed operator records.

A *temporary limit* lowers the power budgets of racks for a time, for example at a utility's
request. Other operator commands form a hash chain, the *operator log*, in which each record names
its predecessor.

These records are *detached*: they have sequence 0 and no predecessor. Limits only lower and the
lowest wins, so their order does not matter. They therefore cannot fork or block the operator log,
may be signed on both sides of a partition, and can be discarded.
"""

import zlib
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import field
from functools import lru_cache
from typing import NamedTuple

from cluster.base.codec import Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import read_array, read_number, read_printable
from cluster.base.ids import OperatorId, RackId, parse_rack
from cluster.base.structs import dataclass
from cluster.identity.operator_records import (
    HASH_BYTES,
    NOTE_CHARACTERS_MAX,
    OpaqueCommand,
    OperatorStatement,
    SignedRecord,
)

DAY_SECONDS = 86_400
LIMITS_PER_KEY_MAX = 64
RAMP_SECONDS_MAX = 6 * 3600
_LIMIT = "limit-add"
_CANCEL = "limit-cancel"
_RACKS_MAX = 1000
_PERIODS_MAX = 64
_DOMAIN_CHARACTERS_MAX = 40
_NUMBER_MAX = 2**40
_ID_CHARACTERS = 8


class Period(NamedTuple):
    """A time window that repeats every 24 hours. Local daily times need one per UTC offset."""

    start_unix_seconds: int
    seconds: int
    days: int = 1

    @property
    def last_end_unix_seconds(self) -> int:
        """When the last repetition ends."""
        return self.start_unix_seconds + (self.days - 1) * DAY_SECONDS + self.seconds


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitAdded:
    """Lowers the budgets of racks for a while."""

    rack_watts: tuple[tuple[RackId, int], ...]
    """By rack, or by the full name of another power domain, such as ``row:a``."""
    periods: tuple[Period, ...]
    ramp_seconds: int = 0
    reason: str = ""
    is_mean: bool = False
    """Bounds each minute's mean draw instead of the caps."""
    is_lost_feed: bool = field(default=False, repr=False)
    """A rehearsal: the domains' fallbacks apply too."""

    @property
    def end_unix_seconds(self) -> int:
        """When the last period ends."""
        return max(period.last_end_unix_seconds for period in self.periods)


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitCancelled:
    """Ends a limit at the time of this record."""

    limit_hash: bytes = field(repr=False)
    planned_end_unix_seconds: int | None = None
    """The end of the limit's last period, to retain this record after the limit is discarded."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TemporaryLimit:
    """A valid limit, with its signer and any cancellation."""

    hash: bytes = field(repr=False)
    terms: LimitAdded
    signed_by: OperatorId
    operator_name: str
    written_unix_seconds: int
    cancelled_unix_seconds: int | None = None

    @property
    def id(self) -> str:
        """The short ID that operators see."""
        return limit_id(self.hash)

    def is_pending(self, unix_seconds: float) -> bool:
        """Whether the limit is neither cancelled nor over."""
        return self.cancelled_unix_seconds is None and unix_seconds <= self.terms.end_unix_seconds


def limit_id(record_hash: bytes) -> str:
    """Return the short ID of the limit that a record added."""
    return record_hash.hex()[:_ID_CHARACTERS]


def encode_limit_command(command: LimitAdded | LimitCancelled) -> OpaqueCommand:
    """Return the statement to sign, or raise `Malformed`."""
    if isinstance(command, LimitCancelled):
        cancellation: list[Value] = [command.limit_hash]
        if command.planned_end_unix_seconds is not None:
            cancellation.append(command.planned_end_unix_seconds)
        return OpaqueCommand(kind=_CANCEL, body=encode_document(cancellation))
    fields: list[Value] = [
        tuple((_wire_name(name), watts) for name, watts in command.rack_watts),
        command.periods,
        command.ramp_seconds,
        command.reason,
    ]
    # The last three fields are optional, and are sent only if needed.
    domains = tuple(name for name, _ in command.rack_watts if ":" in name)
    if command.is_lost_feed:
        fields += [command.is_mean, domains, True]
    elif domains:
        fields += [command.is_mean, domains]
    elif command.is_mean:
        fields.append(True)
    statement = OpaqueCommand(kind=_LIMIT, body=encode_document(fields))
    decode_limit_command(statement)  # validates it
    return statement


@lru_cache(maxsize=1024)  # every new record causes all of them to be evaluated
def decode_limit_command(statement: OperatorStatement) -> LimitAdded | LimitCancelled:
    """Decode and validate the statement of a detached record, or raise `Malformed`."""
    if isinstance(statement, OpaqueCommand):
        match statement.kind, decode_document(statement.body):
            case "limit-add", (tuple() as racks, tuple() as periods, ramp, reason, *rest):
                if not (0 < len(racks) <= _RACKS_MAX and 0 < len(periods) <= _PERIODS_MAX):
                    raise Malformed(
                        f"a limit has 1 to {_RACKS_MAX} racks and 1 to {_PERIODS_MAX} periods"
                    )
                # These fields are optional.
                is_mean = rest[0] if rest else False
                domains = _read_domains(rest[1] if len(rest) > 1 else ())
                return LimitAdded(
                    rack_watts=tuple(
                        (domains.get(name, name), watts) for name, watts in map(_read_rack, racks)
                    ),
                    periods=tuple(map(_read_period, periods)),
                    ramp_seconds=read_number(ramp, RAMP_SECONDS_MAX),
                    reason=read_printable(reason, NOTE_CHARACTERS_MAX),
                    is_mean=is_mean is True,
                    is_lost_feed=len(rest) > 2 and rest[2] is True,
                )
            case "limit-cancel", (bytes() as limit_hash, *rest) if len(limit_hash) == HASH_BYTES:
                end = rest[0] if rest and isinstance(rest[0], int) else None
                return LimitCancelled(limit_hash=limit_hash, planned_end_unix_seconds=end)
    raise Malformed("not a temporary limit of a format that this version reads")


def retain_limit_records(records: Iterable[SignedRecord]) -> tuple[SignedRecord, ...]:
    """Return the valid detached records to keep, without reading a clock.

    Each key keeps the limits that end last. A cancellation counts as the end, so expired and
    cancelled limits are discarded first. A limit keeps the earliest cancellation of each key, since
    a key can be revoked. Of the cancellations without a limit, each key keeps those whose limits
    would end last, because a node that was down may still have them.
    """
    by_hash = {signed.hash: signed for signed in records}
    ends: dict[bytes, int] = {}
    cancellations: list[tuple[int, bytes, LimitCancelled]] = []
    for record_hash, signed in by_hash.items():
        command = decode_limit_command(signed.record.statement)
        if isinstance(command, LimitAdded):
            ends[record_hash] = command.end_unix_seconds
        else:
            cancellations.append((signed.record.written_unix_seconds, record_hash, command))

    for written, _, command in cancellations:
        if command.limit_hash in ends:
            ends[command.limit_hash] = min(ends[command.limit_hash], written)
    limits: dict[OperatorId, list[tuple[int, bytes]]] = defaultdict(list)
    for record_hash, end in ends.items():
        limits[by_hash[record_hash].record.signed_by].append((end, record_hash))
    retained_limits = _latest_per_signer(limits)

    earliest: dict[tuple[bytes, OperatorId], bytes] = {}
    without_limit: dict[OperatorId, list[tuple[int, bytes]]] = defaultdict(list)
    for written, record_hash, command in sorted(cancellations):
        signer = by_hash[record_hash].record.signed_by
        if command.limit_hash in retained_limits:
            earliest.setdefault((command.limit_hash, signer), record_hash)
        else:
            without_limit[signer].append((command.planned_end_unix_seconds or written, record_hash))
    retained = {*retained_limits, *earliest.values(), *_latest_per_signer(without_limit)}
    return tuple(by_hash[record_hash] for record_hash in sorted(retained))


def _latest_per_signer(ends: Mapping[OperatorId, list[tuple[int, bytes]]]) -> set[bytes]:
    """Return the hashes of each signer's records that end last, given (end, hash) pairs."""
    return {key for entries in ends.values() for _, key in sorted(entries)[-LIMITS_PER_KEY_MAX:]}


def _wire_name(name: str) -> str:
    """Return a rack's name, or a stand-in for another domain that older agents accept and relay."""
    return f"domain-{zlib.crc32(name.encode()):08x}" if ":" in name else name


def _read_domains(value: Value) -> dict[str, RackId]:
    """Return the full names of domains by their stand-ins. Skips a field of another type."""
    texts = value if isinstance(value, tuple) else ()
    names = (read_printable(text, _DOMAIN_CHARACTERS_MAX) for text in texts)
    return {_wire_name(name): RackId(name) for name in names}


def _read_rack(value: Value) -> tuple[RackId, int]:
    match read_array(value):
        case (str() as rack, watts):
            return parse_rack(rack), read_number(watts, _NUMBER_MAX)
        case _:
            raise Malformed("invalid limit: expected a rack and its watts")


def _read_period(value: Value) -> Period:
    numbers = [read_number(field, _NUMBER_MAX) for field in read_array(value)]
    if len(numbers) != len(Period._fields) or not all(numbers):
        raise Malformed("invalid period: expected a start, a duration and a number of days")
    return Period(*numbers)
