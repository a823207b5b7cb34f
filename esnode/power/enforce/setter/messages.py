"""Setter requests, replies and their wire format.

The *setter* is the privileged component that writes power limits. An unprivileged agent reaches it
over a socket. An `Absence` says why a device's range or limit is missing from a reply.

These requests are the entire privileged interface; none resets a device. A
message holds a version, a tag and ordered fields. Fields may only be appended, and unknown ones are
ignored. Invalid input raises only `Malformed`.
"""

from functools import partial
from typing import Annotated

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.fields import (
    read_number,
    read_text,
)
from cluster.base.rows import (
    FLAG,
    Form,
    OneOf,
    Row,
    array,
    checked,
    inline,
    joined,
    number,
    optional,
)
from cluster.base.structs import dataclass
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import (
    EnforcedLimit,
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
_MEGAHERTZ_MAX = 100_000


def _truncate(text: str, bytes_max: int) -> str:
    """Truncate text to at most `bytes_max` bytes of UTF-8."""
    data = text.encode("utf-8", "replace")
    if len(data) > bytes_max:
        data = data[: bytes_max - 3] + b"..."
    return data.decode("utf-8", "ignore")  # drops a character that was cut in half


def _read_kind(kind: str) -> str:
    if kind not in ("gpu", "cpu"):
        raise Malformed("unknown device kind")
    return kind


_DEVICE = Form(partial(read_text, characters_max=NAME_MAX))
_NAME = Form(_DEVICE.reader, partial(_truncate, bytes_max=NAME_MAX))
_TEXT = Form(partial(read_text, characters_max=TEXT_MAX), partial(_truncate, bytes_max=TEXT_MAX))
_WATTS = number(WATTS_MAX)
_ANY_WATTS = optional(_WATTS)
_DEVICE_IN_ARRAY = Form(
    lambda value: _DEVICE.reader(value[0]) if value and isinstance(value, tuple) else "",
    lambda device: (device,),
)
_PAIR = Form(lambda pair: tuple(map(read_number, pair)) if len(pair) == 2 else None, tuple)
_LIMIT = Row(Limit, device=_DEVICE, watts=_WATTS)
_RANGE = Row(
    LimitRange,
    omissible_from="is_workstation_card",
    device=_DEVICE,
    kind=checked(str, _read_kind),
    minimum_watts=_WATTS,
    maximum_watts=_WATTS,
    default_watts=_ANY_WATTS,
    is_workstation_card=FLAG,
    is_set_by_firmware=FLAG,
)
_ENFORCED_LIMIT = Row(
    EnforcedLimit,
    omissible_from="module",
    device=_DEVICE,
    enforced_watts=_ANY_WATTS,
    requested_watts=_ANY_WATTS,
    draw_watts=_ANY_WATTS,
    is_held_back=optional(FLAG),
    module=_NAME,
    module_watts=joined(_ANY_WATTS),
    clock_megahertz=_ANY_WATTS,
    mean_draw_watts=_ANY_WATTS,
)
_OUTCOME: OneOf[LimitOutcome] = OneOf(
    Row(
        LimitWritten,
        (1,),
        device=_DEVICE,
        asked_watts=_WATTS,
        before_watts=_ANY_WATTS,
        enforced_watts=_ANY_WATTS,
    ),
    Row(
        LimitRefused,
        (2,),
        device=_DEVICE,
        asked_watts=_WATTS,
        enforced_watts=_ANY_WATTS,
        reason=_TEXT,
        is_postponed=FLAG,
        may_have_applied=FLAG,
    ),
)
_ABSENCE = Row(Absence, omissible_from="code", what=_NAME, reason=_TEXT, code=_NAME)
_ABSENCES = Form(
    array(_ABSENCE, DEVICES_MAX).reader,
    lambda absent: tuple(map(_ABSENCE.write, absent[:DEVICES_MAX])),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ListRanges:
    """Request: rediscover devices and list their limit ranges."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadLimits:
    """Request: read every device's enforced limit."""

    device: Annotated[str, _DEVICE_IN_ARRAY] = ""
    """Read only this device; all devices if empty."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetLimits:
    """Request: set limits, reductions first."""

    limits: Annotated[tuple[Limit, ...], array(_LIMIT, DEVICES_MAX)]
    reason: Annotated[str, _TEXT]
    """Recorded in the journal."""
    source: Annotated[str, _NAME]
    """Which claim binds: ``rack``, ``thermal``, ``profile``, ``operator`` ..."""
    is_optional: Annotated[bool, FLAG] = False
    """No cap or claim needs the reductions, so they are skipped if the journal blocks raises."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetClockLimit:
    """Request: cap a GPU's SM clock, or remove the cap. The power limit applies either way."""

    device: Annotated[str, _DEVICE]
    megahertz: Annotated[int | None, optional(number(_MEGAHERTZ_MAX), absent=0)]


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockLimitResult:
    """Reply to `SetClockLimit`."""

    error: Annotated[str, _TEXT] = ""
    may_have_changed: Annotated[bool, FLAG] = True


@dataclass(frozen=True, slots=True, kw_only=True)
class SetPersistence:
    """Request: switch an NVIDIA GPU's persistence mode. A failure is answered with `Refused`."""

    device: Annotated[str, _DEVICE]
    is_on: Annotated[bool, FLAG]


@dataclass(frozen=True, slots=True, kw_only=True)
class PersistenceSet:
    """Reply to `SetPersistence`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RangesListed:
    """Reply to `ListRanges`, clamped to the setter's hard limits."""

    ranges: Annotated[tuple[LimitRange, ...], array(_RANGE, DEVICES_MAX)]
    absent: Annotated[tuple[Absence, ...], _ABSENCES] = ()
    """Devices without a range, with the reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitsRead:
    """Reply to `ReadLimits`: one entry for every device that was ever found."""

    limits: Annotated[tuple[EnforcedLimit, ...], array(_ENFORCED_LIMIT, DEVICES_MAX)]
    absent: Annotated[tuple[Absence, ...], _ABSENCES] = ()
    """Why an entry is unknown."""
    driver_calls: Annotated[tuple[int, int] | None, inline(_PAIR, 2)] = None
    """The count and total milliseconds of a separate setter process's NVML calls."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitsSet:
    """Reply to `SetLimits`: one outcome for each limit, in the order of the request."""

    outcomes: Annotated[tuple[LimitOutcome, ...], array(_OUTCOME, DEVICES_MAX)]
    journal_fault: Annotated[str | None, optional(_TEXT)] = None
    """Why the request or its outcome could not be journaled."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Refused:
    """Reply: the request was rejected."""

    reason: Annotated[str, _TEXT]


Request = ListRanges | ReadLimits | SetLimits | SetClockLimit | SetPersistence
Reply = RangesListed | LimitsRead | LimitsSet | ClockLimitResult | PersistenceSet | Refused

# Each message with its tag on the wire. Requests start at 1, and replies at 101.
_REQUESTS: OneOf[Request] = OneOf(
    Row(ListRanges, (VERSION, 1)),
    Row(ReadLimits, (VERSION, 2), omissible_from="device"),
    Row(SetLimits, (VERSION, 3), omissible_from="is_optional"),
    Row(SetClockLimit, (VERSION, 4)),
    Row(SetPersistence, (VERSION, 5)),
)
_REPLIES: OneOf[Reply] = OneOf(
    Row(RangesListed, (VERSION, 101)),
    Row(LimitsRead, (VERSION, 102), omissible_from="driver_calls"),
    Row(LimitsSet, (VERSION, 103)),
    Row(Refused, (VERSION, 104)),
    Row(ClockLimitResult, (VERSION, 105)),
    Row(PersistenceSet, (VERSION, 106)),
)


def encode_request(request: Request) -> bytes:
    """Encode a request."""
    return encode_document(_REQUESTS.write(request))


def decode_request(data: bytes) -> Request:
    """Decode a request. Raises `Malformed` if it is invalid or of another version."""
    return _REQUESTS.read(decode_document(data))


def encode_reply(reply: Reply) -> bytes:
    """Encode a reply."""
    return encode_document(_REPLIES.write(reply))


def decode_reply(data: bytes) -> Reply:
    """Decode a reply. Raises `Malformed` if it is invalid or of another version."""
    return _REPLIES.read(decode_document(data))
