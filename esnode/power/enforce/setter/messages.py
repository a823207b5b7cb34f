"""Setter requests, replies and their wire format.

The *setter* is the privileged component that writes power limits. An unprivileged agent reaches it
over a socket. An `Absence` says why a device's range or limit is missing from a reply.

These requests are the entire privileged interface; none resets a device. A
message holds a version, a tag and ordered fields. Fields may only be appended, and unknown ones are
ignored. Invalid input raises only `Malformed`.
"""

from collections.abc import Sequence

from cluster.base.codec import Document, Value, decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import (
    read_array,
    read_number,
    read_text,
)
from cluster.base.structs import dataclass
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import (
    EnforcedLimit,
    Kind,
    Limit,
    LimitOutcome,
    LimitRange,
    LimitRefused,
    LimitWritten,
)

VERSION = 1
DEVICES_MAX = 128
"""Bounds the work per message; more than any node has."""
TEXT_MAX = 300
NAME_MAX = 64
"""Reasons and names are truncated to these byte limits so that every message fits."""
WATTS_MAX = 1 << 48
"""Large enough to pass on any value read from the kernel. Device ranges restrict writes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListRanges:
    """Request: rediscover devices and list their limit ranges."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadLimits:
    """Request: read every device's enforced limit."""

    device: str = ""
    """Read only this device; all devices if empty."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetLimits:
    """Request: set limits, reductions first."""

    limits: tuple[Limit, ...]
    reason: str
    """Recorded in the journal."""
    source: str
    """Which claim binds: ``rack``, ``thermal``, ``profile``, ``operator`` ..."""
    is_optional: bool = False
    """No cap or claim needs the reductions, so they are skipped if the journal blocks raises."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetClockLimit:
    """Request: cap a GPU's SM clock, or remove the cap. The power limit applies either way."""

    device: str
    megahertz: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockLimitResult:
    """Reply to `SetClockLimit`."""

    error: str = ""
    may_have_changed: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class SetPersistence:
    """Request: switch an NVIDIA GPU's persistence mode. A failure is answered with `Refused`."""

    device: str
    is_on: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class PersistenceSet:
    """Reply to `SetPersistence`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RangesListed:
    """Reply to `ListRanges`, clamped to the setter's hard limits."""

    ranges: tuple[LimitRange, ...]
    absent: tuple[Absence, ...] = ()
    """Devices without a range, with the reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitsRead:
    """Reply to `ReadLimits`: one entry for every device that was ever found."""

    limits: tuple[EnforcedLimit, ...]
    absent: tuple[Absence, ...] = ()
    """Why an entry is unknown."""
    driver_calls: tuple[int, int] | None = None
    """The count and total milliseconds of a separate setter process's NVML calls."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitsSet:
    """Reply to `SetLimits`: one outcome for each limit, in the order of the request."""

    outcomes: tuple[LimitOutcome, ...]
    journal_fault: str | None = None
    """Why the request or its outcome could not be journaled."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Refused:
    """Reply: the request was rejected."""

    reason: str


Request = ListRanges | ReadLimits | SetLimits | SetClockLimit | SetPersistence
Reply = RangesListed | LimitsRead | LimitsSet | ClockLimitResult | PersistenceSet | Refused

# Message tags on the wire. Requests start at 1, and replies at 101.
_TAG_LIST_RANGES = 1
_TAG_READ_LIMITS = 2
_TAG_SET_LIMITS = 3
_TAG_SET_CLOCK = 4
_TAG_SET_PERSISTENCE = 5
_TAG_RANGES_LISTED = 101
_TAG_LIMITS_READ = 102
_TAG_LIMITS_SET = 103
_TAG_REFUSED = 104
_TAG_CLOCK_RESULT = 105
_TAG_PERSISTENCE_SET = 106
_MEGAHERTZ_MAX = 100_000
# The kinds of a write's outcome.
_WRITTEN = 1
_NOT_WRITTEN = 2


def encode_request(request: Request) -> bytes:
    """Encode a request."""
    match request:
        case ListRanges():
            return encode_document((VERSION, _TAG_LIST_RANGES))
        case ReadLimits():
            device_field = [(request.device,)] if request.device else []
            return encode_document((VERSION, _TAG_READ_LIMITS, *device_field))
        case SetClockLimit():
            return encode_document(
                (VERSION, _TAG_SET_CLOCK, request.device, request.megahertz or 0)
            )
        case SetPersistence():
            return encode_document((VERSION, _TAG_SET_PERSISTENCE, request.device, request.is_on))
        case SetLimits():
            limits = tuple((limit.device, limit.watts) for limit in request.limits)
            reason = _truncate(request.reason)
            source = _truncate(request.source, NAME_MAX)
            optional = (True,) if request.is_optional else ()
            return encode_document((VERSION, _TAG_SET_LIMITS, limits, reason, source, *optional))


def decode_request(data: bytes) -> Request:
    """Decode a request. Raises `Malformed` if it is invalid or of another version."""
    tag, fields = _read_envelope(data)
    if tag == _TAG_LIST_RANGES:
        return ListRanges()
    if tag == _TAG_READ_LIMITS:
        device_field = fields[0] if fields else None
        # The device is optional. An empty name asks for all devices.
        return ReadLimits(
            device=_text(device_field, 0, NAME_MAX) if isinstance(device_field, tuple) else ""
        )
    if tag == _TAG_SET_CLOCK:
        megahertz = read_number(_field(fields, 1), _MEGAHERTZ_MAX)
        return SetClockLimit(device=_text(fields, 0, NAME_MAX), megahertz=megahertz or None)
    if tag == _TAG_SET_PERSISTENCE:
        return SetPersistence(device=_text(fields, 0, NAME_MAX), is_on=_bool(fields, 1))
    if tag == _TAG_SET_LIMITS:
        return SetLimits(
            limits=tuple(
                Limit(device=_text(item, 0, NAME_MAX), watts=_watts(item, 1))
                for item in _items(fields, 0)
            ),
            reason=_text(fields, 1, TEXT_MAX),
            source=_text(fields, 2, NAME_MAX),
            is_optional=_optional_bool(fields, 3) or False,
        )
    raise Malformed(f"unknown request tag {tag}")


def encode_reply(reply: Reply) -> bytes:
    """Encode a reply."""
    match reply:
        case RangesListed():
            ranges = tuple(
                (
                    limit_range.device,
                    limit_range.kind,
                    limit_range.minimum_watts,
                    limit_range.maximum_watts,
                    limit_range.default_watts,
                    *_range_flags(limit_range),
                )
                for limit_range in reply.ranges
            )
            return encode_document(
                (VERSION, _TAG_RANGES_LISTED, ranges, _encode_absences(reply.absent))
            )
        case LimitsRead():
            limits = tuple(
                (
                    limit.device,
                    limit.enforced_watts,
                    limit.requested_watts,
                    limit.draw_watts,
                    limit.is_held_back,
                    *_later_fields(limit),
                )
                for limit in reply.limits
            )
            calls = reply.driver_calls or ()
            return encode_document(
                (VERSION, _TAG_LIMITS_READ, limits, _encode_absences(reply.absent), *calls)
            )
        case LimitsSet():
            outcomes = tuple(_encode_outcome(outcome) for outcome in reply.outcomes)
            fault = None if reply.journal_fault is None else _truncate(reply.journal_fault)
            return encode_document((VERSION, _TAG_LIMITS_SET, outcomes, fault))
        case ClockLimitResult():
            return encode_document(
                (VERSION, _TAG_CLOCK_RESULT, _truncate(reply.error), reply.may_have_changed)
            )
        case PersistenceSet():
            return encode_document((VERSION, _TAG_PERSISTENCE_SET))
        case Refused():
            return encode_document((VERSION, _TAG_REFUSED, _truncate(reply.reason)))


def _later_fields(limit: EnforcedLimit) -> Document:
    """Return the fields that most devices lack, up to the last one that is set."""
    module = _truncate(limit.module, NAME_MAX), limit.module_watts
    if limit.mean_draw_watts is not None:
        return *module, limit.clock_megahertz, limit.mean_draw_watts
    if limit.clock_megahertz:
        return *module, limit.clock_megahertz
    return module if limit.module else ()


def decode_reply(data: bytes) -> Reply:
    """Decode a reply. Raises `Malformed` if it is invalid or of another version."""
    tag, fields = _read_envelope(data)
    if tag == _TAG_RANGES_LISTED:
        ranges = tuple(_read_range(item) for item in _items(fields, 0))
        return RangesListed(ranges=ranges, absent=_read_absences(fields, 1))
    if tag == _TAG_LIMITS_READ:
        limits = tuple(_read_enforced_limit(item) for item in _items(fields, 0))
        return LimitsRead(
            limits=limits, absent=_read_absences(fields, 1), driver_calls=_read_calls(fields)
        )
    if tag == _TAG_LIMITS_SET:
        outcomes = tuple(_read_outcome(item) for item in _items(fields, 0))
        fault = None if _field(fields, 1) is None else _text(fields, 1, TEXT_MAX)
        return LimitsSet(outcomes=outcomes, journal_fault=fault)
    if tag == _TAG_CLOCK_RESULT:
        return ClockLimitResult(error=_text(fields, 0, TEXT_MAX), may_have_changed=_bool(fields, 1))
    if tag == _TAG_PERSISTENCE_SET:
        return PersistenceSet()
    if tag == _TAG_REFUSED:
        return Refused(reason=_text(fields, 0, TEXT_MAX))
    raise Malformed(f"unknown reply tag {tag}")


def _read_enforced_limit(item: Document) -> EnforcedLimit:
    """Read one device's limit, and those of `_later_fields` that were sent."""
    return EnforcedLimit(
        device=_text(item, 0, NAME_MAX),
        enforced_watts=_optional_watts(item, 1),
        requested_watts=_optional_watts(item, 2),
        draw_watts=_optional_watts(item, 3),
        is_held_back=_optional_bool(item, 4),
        module=_text(item, 5, NAME_MAX) if len(item) > 6 else "",
        module_watts=_optional_watts(item, 6) if len(item) > 6 else None,
        clock_megahertz=_optional_watts(item, 7) if len(item) > 7 else None,
        mean_draw_watts=_optional_watts(item, 8) if len(item) > 8 else None,
    )


def _encode_absences(absent: Sequence[Absence]) -> Document:
    return tuple(
        (
            _truncate(entry.what, NAME_MAX),
            _truncate(entry.reason),
            *([entry.code] if entry.code else ()),
        )
        for entry in absent[:DEVICES_MAX]
    )


def _encode_outcome(outcome: LimitOutcome) -> Document:
    match outcome:
        case LimitWritten():
            return (
                _WRITTEN,
                outcome.device,
                outcome.asked_watts,
                outcome.before_watts,
                outcome.enforced_watts,
            )
        case LimitRefused():
            return (
                _NOT_WRITTEN,
                outcome.device,
                outcome.asked_watts,
                outcome.enforced_watts,
                _truncate(outcome.reason),
                outcome.is_postponed,
                outcome.may_have_applied,
            )


def _read_outcome(item: Document) -> LimitOutcome:
    kind = _field(item, 0)
    device = _text(item, 1, NAME_MAX)
    asked = _watts(item, 2)
    if kind == _WRITTEN:
        return LimitWritten(
            device=device,
            asked_watts=asked,
            before_watts=_optional_watts(item, 3),
            enforced_watts=_optional_watts(item, 4),
        )
    if kind == _NOT_WRITTEN:
        return LimitRefused(
            device=device,
            asked_watts=asked,
            enforced_watts=_optional_watts(item, 3),
            reason=_text(item, 4, TEXT_MAX),
            is_postponed=_bool(item, 5),
            may_have_applied=_bool(item, 6),
        )
    raise Malformed("unknown outcome kind")


def _read_calls(fields: Document) -> tuple[int, int] | None:
    match fields[2:4]:
        case (int(count), int(milliseconds)):
            return count, milliseconds
        case _:
            return None


def _range_flags(limits: LimitRange) -> tuple[bool, ...]:
    """Omit false flags at the end."""
    if limits.is_set_by_firmware:
        return limits.is_workstation_card, True
    return (True,) if limits.is_workstation_card else ()


def _read_range(item: Document) -> LimitRange:
    kinds: dict[str, Kind] = {"gpu": "gpu", "cpu": "cpu"}
    kind = kinds.get(_text(item, 1, NAME_MAX))
    if kind is None:
        raise Malformed("unknown device kind")
    return LimitRange(
        device=_text(item, 0, NAME_MAX),
        kind=kind,
        minimum_watts=_watts(item, 2),
        maximum_watts=_watts(item, 3),
        default_watts=_optional_watts(item, 4),
        is_workstation_card=_optional_bool(item, 5) or False,
        is_set_by_firmware=_optional_bool(item, 6) or False,
    )


def _read_absences(fields: Document, index: int) -> tuple[Absence, ...]:
    return tuple(map(_read_absence, _items(fields, index)))


def _read_absence(item: Document) -> Absence:
    what = _text(item, 0, NAME_MAX)
    reason = _text(item, 1, TEXT_MAX)
    code = item[2] if len(item) > 2 and isinstance(item[2], str) else ""
    return Absence(what=what, reason=reason, code=code[:NAME_MAX])


def _read_envelope(data: bytes) -> tuple[int, Document]:
    """Check a message's version, and return its tag and its fields."""
    document = decode_document(data)
    if read_number(_field(document, 0)) != VERSION:
        raise Malformed("unsupported setter protocol version")
    return read_number(_field(document, 1)), document[2:]


def _field(fields: Document, index: int) -> Value:
    if index >= len(fields):
        raise Malformed("truncated message")
    return fields[index]


def _items(fields: Document, index: int) -> tuple[Document, ...]:
    return tuple(map(read_array, read_array(_field(fields, index), DEVICES_MAX)))


def _text(fields: Document, index: int, bytes_max: int) -> str:
    return read_text(_field(fields, index), bytes_max)


def _watts(fields: Document, index: int) -> int:
    return read_number(_field(fields, index), WATTS_MAX)


def _optional_watts(fields: Document, index: int) -> int | None:
    return None if _field(fields, index) is None else _watts(fields, index)


def _bool(fields: Document, index: int) -> bool:
    if not isinstance(value := _field(fields, index), bool):
        raise Malformed("a flag is not a boolean")
    return value


def _optional_bool(fields: Document, index: int) -> bool | None:
    """Read a boolean field; None if unknown or omitted."""
    value = fields[index] if index < len(fields) else None
    return value if isinstance(value, bool) else None


def _truncate(text: str, bytes_max: int = TEXT_MAX) -> str:
    """Truncate text to at most `bytes_max` bytes of UTF-8."""
    data = text.encode("utf-8", "replace")
    if len(data) > bytes_max:
        data = data[: bytes_max - 3] + b"..."
    return data.decode("utf-8", "ignore")  # drops a character that was cut in half
