"""Validates, journals and writes power limits. This is all that needs privilege.

1. The setter acts only on request: it never raises or restores a limit itself, even on exit.
2. Limits stay within the hardware range and the hard limits, which the agent cannot change.
3. Reductions are written first, and raises only once all reductions are enforced, so the sum of
  limits never exceeds both the old and the new total. A slow reduction postpones the raises to the
  next request.
4. Every write is read back, and the reply holds the enforced value. The caller handles settling and
  retries.
5. The journal is written before and after. If it fails, only reductions that a cap or claim
  needs proceed.
6. A device with an unknown limit counts at its maximum, so any write to it is a reduction.
7. A hung device delays a request by one deadline, once, while the others are set. Its write may
  still take effect, so its limit is unknown until it responds.

A *claim* is an upper bound on one device's limit, for example from thermal control.
"""

import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import count

from cluster.base.structs import dataclass, replace
from esnode.base.clock import unix_seconds
from esnode.drivers.base import DeviceFault, PowerLimitRefused
from esnode.drivers.calls import DeviceCalls, DeviceCallTimeout, QuickReads
from esnode.drivers.clocks import ClockLimitRefused
from esnode.drivers.limits.base import FoundDevices, LimitDevices
from esnode.drivers.limits.gpu import GpuLimits
from esnode.model.codes import ReasonCode
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import (
    EnforcedLimit,
    Limit,
    LimitOutcome,
    LimitRange,
    LimitRefused,
    LimitWritten,
)
from esnode.power.enforce.setter.journal import Journal
from esnode.power.enforce.setter.messages import (
    DEVICES_MAX,
    NAME_MAX,
    TEXT_MAX,
    ClockLimitResult,
    LimitsRead,
    LimitsSet,
    ListRanges,
    PersistenceSet,
    RangesListed,
    ReadLimits,
    Refused,
    Reply,
    Request,
    SetClockLimit,
    SetLimits,
    SetPersistence,
)

DEVICE_DEADLINE_SECONDS = 2.0
"""A hundred times what NVML takes for a call (10 to 20 ms, zeus issue 29)."""

DISCOVERY_DEADLINE_SECONDS = 10.0
"""Opening a driver without persistence mode takes seconds."""

JOURNAL_DEADLINE_SECONDS = 1.0
"""A slower write counts as failed, so that reductions are not held up."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HardLimit:
    """Bounds that no request can override; None means the hardware's bound.

    For a separate setter process that distrusts its agent. The in-process setter has none: the
    agent treats a range's maximum as the uncapped draw, which a hard limit does not reduce.
    """

    device: str
    minimum_watts: int | None = None
    maximum_watts: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class _WriteResult:
    """Result of one write."""

    refusal: str | None
    enforced_watts: int | None
    may_have_applied: bool


class PowerSetter:
    """Sets the power limits of this node's devices. Blocking and thread-safe.

    A *back end* controls one kind of device: GPUs through their driver, or CPUs through RAPL. Every
    call to a device or to the journal runs under a deadline, in a `DeviceCalls`. A lock serializes
    the requests, so that the writes of two of them cannot interleave.
    """

    def __init__(
        self,
        backends: Sequence[LimitDevices],
        journal: Journal,
        *,
        hard_limits: Iterable[HardLimit] = (),
        deadline_seconds: float = DEVICE_DEADLINE_SECONDS,
        wall_seconds: Callable[[], float] = unix_seconds,
        make_calls: Callable[[float], DeviceCalls] = DeviceCalls,
        scan_bus: Callable[[], Iterable[Absence]] = tuple,
    ) -> None:
        """`scan_bus` returns the accelerators that no back end has listed."""
        self._backends = tuple(backends)
        self._scan_bus = scan_bus
        self._journal = journal
        self._hard_limits = {limit.device: limit for limit in hard_limits}
        self._wall_seconds = wall_seconds
        self._device_calls = make_calls(deadline_seconds)
        self._discovery_calls = make_calls(max(deadline_seconds, DISCOVERY_DEADLINE_SECONDS))
        self._journal_calls = make_calls(min(deadline_seconds, JOURNAL_DEADLINE_SECONDS))
        self._request_numbers = count(1)
        self._lock = threading.Lock()
        self._backend_of: dict[str, LimitDevices] = {}
        self._ranges: dict[str, LimitRange] = {}

    def ask(self, request: Request) -> Reply:
        """Execute a request. Failures are reported in the reply, not as exceptions."""
        match request:
            case ListRanges():
                return self._list_ranges()
            case ReadLimits():
                return self._read_limits(request.device)
            case SetLimits():
                return self._set_limits(request)
            case SetClockLimit():
                return self._set_clock_limit(request.device, request.megahertz)
            case SetPersistence():
                return self._set_persistence_mode(request.device, request.is_on)

    def _set_persistence_mode(self, device: str, is_on: bool) -> Reply:
        if device not in self._backend_of:
            self._discover()
        backend = self._backend_of.get(device)
        if not isinstance(backend, GpuLimits):
            return Refused(reason="the GPU was not found")
        now = round(self._wall_seconds(), 3)
        with self._lock:
            self._append_to_journal(
                {"at_unix_seconds": now, "device": device, "persistence_mode": is_on}
            )
            write = partial(backend.set_persistence_mode, device, is_on)
            error = self._device_calls.run({device: write})[device]
        return PersistenceSet() if error is None else Refused(reason=_error_text(error))

    def _set_clock_limit(self, device: str, megahertz: int | None) -> ClockLimitResult:
        if device not in self._backend_of:
            self._discover()
        backend = self._backend_of.get(device)
        if not isinstance(backend, GpuLimits):
            return ClockLimitResult(error="the GPU was not found", may_have_changed=False)
        now = round(self._wall_seconds(), 3)
        with self._lock:
            self._append_to_journal(
                {"at_unix_seconds": now, "device": device, "clock_megahertz": megahertz}
            )
            write = partial(backend.set_clock_limit, device, megahertz)
            error = self._device_calls.run({device: write})[device]
        return ClockLimitResult(
            error="" if error is None else _error_text(error),
            may_have_changed=not isinstance(error, ClockLimitRefused),
        )

    def _list_ranges(self) -> RangesListed:
        absent = self._discover()
        absent = [*self._scan_bus(), *absent]
        with self._lock:
            results = self._device_calls.run(
                {
                    device: partial(backend.limit_range, device)
                    for device, backend in self._backend_of.items()
                }
            )
            for device, result in results.items():
                if isinstance(result, LimitRange):
                    result = self._apply_hard_limits(result)
                if isinstance(result, LimitRange):
                    self._ranges[device] = result
                    continue
                if isinstance(result, Absence):
                    self._ranges.pop(device, None)
                # A device that did not answer keeps the range that it had.
                absent.append(_absence(f"limit:{device}", result))
            return RangesListed(ranges=tuple(self._ranges.values()), absent=tuple(absent))

    def _discover(self) -> list[Absence]:
        """Discover devices. Known devices are retained even if they stop responding."""
        results = self._discovery_calls.run(
            {
                f"{backend.name} ({index})": backend.discover
                for index, backend in enumerate(self._backends)
            }
        )
        absent: list[Absence] = []
        with self._lock:
            for backend, result in zip(self._backends, results.values(), strict=True):
                if isinstance(result, FoundDevices):
                    absent.extend(result.absent)
                    self._backend_of |= dict.fromkeys(result.devices, backend)
                else:
                    absent.append(_absence(f"limits:{backend.name}", result))
        return absent

    def _apply_hard_limits(self, limits: LimitRange) -> LimitRange | Absence:
        """Intersect a device's range with its hard limits."""
        hard = self._hard_limits.get(limits.device)
        if hard is None:
            return limits
        low = max(limits.minimum_watts, hard.minimum_watts or 0)
        high = limits.maximum_watts
        if hard.maximum_watts is not None:
            high = min(high, hard.maximum_watts)
        if low > high:
            reason = (
                "the hard limits exclude the device's whole range of "
                f"{limits.minimum_watts} to {limits.maximum_watts} W"
            )
            return Absence(what=f"limit:{limits.device}", reason=reason)
        return replace(limits, minimum_watts=low, maximum_watts=high)

    def _read_limits(self, only: str = "") -> LimitsRead:
        """Read the device `only`, or else all. A failed read gives an unknown limit."""
        absent = [] if self._backend_of else self._discover()
        with self._lock:
            devices = [only] if only in self._backend_of else self._backend_of
            limits = self._device_calls.run(QuickReads(self._reads(devices)))
        entries: list[EnforcedLimit] = []
        for device, result in limits.items():
            if isinstance(result, EnforcedLimit):
                entries.append(result)
            else:
                entries.append(_unknown(device))
                absent.append(_absence(f"limit:{device}", result))
        return LimitsRead(limits=tuple(entries), absent=tuple(absent))

    def _reads(self, devices: Iterable[str]) -> dict[str, Callable[[], EnforcedLimit]]:
        return {device: partial(self._backend_of[device].enforced, device) for device in devices}

    def _set_limits(self, request: SetLimits) -> Reply:
        """Validate a request, sort its limits into reductions and raises, and write them."""
        devices = [limit.device for limit in request.limits]
        if len(devices) > DEVICES_MAX or len(set(devices)) < len(devices):
            return Refused(
                reason=f"a request must list each device once, and at most {DEVICES_MAX} devices"
            )
        if not self._ranges:
            self._list_ranges()
        with self._lock:
            outcomes: dict[str, LimitOutcome] = {}
            allowed = [limit for limit in request.limits if self._is_allowed(limit, outcomes)]
            # Read the limits afresh: another program may have changed them, and a raise must not
            # pass for a reduction.
            results = self._device_calls.run(
                {
                    limit.device: partial(_read_limit, self._backend_of[limit.device], limit.device)
                    for limit in allowed
                }
            )
            limits_before = {
                device: result if isinstance(result, EnforcedLimit) else _unknown(device)
                for device, result in results.items()
            }
            reductions: list[Limit] = []
            raises: list[Limit] = []
            for limit in allowed:
                before = limits_before[limit.device]
                if before.enforced_watts == before.requested_watts == limit.watts:
                    # The device already has this limit, so nothing is written.
                    outcomes[limit.device] = _written(limit, before, limit.watts)
                elif _is_raise(limit, before):
                    raises.append(limit)
                else:
                    reductions.append(limit)
            fault = self._write_in_order(request, reductions, raises, limits_before, outcomes)
        return LimitsSet(
            outcomes=tuple(outcomes[device] for device in devices), journal_fault=fault
        )

    def _is_allowed(self, limit: Limit, outcomes: dict[str, LimitOutcome]) -> bool:
        """Whether the limit is in range. Records a rejection in `outcomes` if not."""
        limits = self._ranges.get(limit.device)
        if limits is None:
            reason = f"cannot limit device {limit.device!r}: its range is unknown"
        elif not limits.minimum_watts <= limit.watts <= limits.maximum_watts:
            reason = (
                f"{limit.watts} W is outside {limits.minimum_watts} to {limits.maximum_watts} W"
            )
        else:
            return True
        outcomes[limit.device] = _refused(limit, None, reason)
        return False

    def _write_in_order(
        self,
        request: SetLimits,
        reductions: Sequence[Limit],
        raises: Sequence[Limit],
        limits_before: Mapping[str, EnforcedLimit],
        outcomes: dict[str, LimitOutcome],
    ) -> str | None:
        """Write reductions, then raises. Return the journal error, if any."""
        number = next(self._request_numbers)
        journal_fault = None
        # An optional request without limits only tests whether the journal works again.
        is_journal_test = request.is_optional and not request.limits
        if reductions or raises or is_journal_test:
            journal_fault = self._append_to_journal(
                entry_before(
                    number, self._wall_seconds(), request, (*reductions, *raises), limits_before
                )
            )
        elif all(isinstance(outcome, LimitWritten) for outcome in outcomes.values()):
            return None  # nothing changes and nothing was refused, so there is nothing to record
        if journal_fault is not None and request.is_optional:
            # Rule 5: no cap or claim needs these reductions, so postpone them with the raises.
            raises = (*reductions, *raises)
            reductions = ()

        self._write(reductions, limits_before, outcomes)
        if journal_fault is not None:
            reason: str | None = (
                f"raise postponed because the journal write failed: {journal_fault}"
            )
        else:
            reason = _why_raises_wait(reductions, outcomes)
        if reason is None:
            self._write(raises, limits_before, outcomes)
        else:
            for limit in raises:
                enforced = limits_before[limit.device].enforced_watts
                refused = _refused(limit, enforced, reason)
                outcomes[limit.device] = replace(refused, is_postponed=True)
        after = entry_after(number, self._wall_seconds(), request, tuple(outcomes.values()))
        return self._append_to_journal(after) or journal_fault

    def _write(
        self,
        limits: Iterable[Limit],
        limits_before: Mapping[str, EnforcedLimit],
        outcomes: dict[str, LimitOutcome],
    ) -> None:
        """Set limits concurrently and read each back."""
        by_device = {limit.device: limit for limit in limits}
        results = self._device_calls.run(
            {
                device: partial(_set_and_read, self._backend_of[device], limit)
                for device, limit in by_device.items()
            }
        )
        for device, result in results.items():
            limit = by_device[device]
            if isinstance(result, Exception):
                # A call that timed out may still take effect (rule 7).
                outcomes[device] = _refused(limit, None, _error_text(result), may_have_applied=True)
            elif result.refusal is not None:
                outcomes[device] = _refused(
                    limit,
                    result.enforced_watts,
                    result.refusal,
                    may_have_applied=result.may_have_applied,
                )
            else:
                outcomes[device] = _written(limit, limits_before[device], result.enforced_watts)

    def _append_to_journal(self, entry: Mapping[str, object]) -> str | None:
        """Append a journal record. Return an error message, or None."""
        results = self._journal_calls.run({"journal": partial(self._journal.append, entry)})
        error = results["journal"]
        return None if error is None else _error_text(error)


def _read_limit(backend: LimitDevices, device: str) -> EnforcedLimit:
    """Read a device's limit. For a GPU, skip the other readings."""
    return (
        backend.limits_only(device) if isinstance(backend, GpuLimits) else backend.enforced(device)
    )


def _set_and_read(backend: LimitDevices, limit: Limit) -> _WriteResult:
    """Write one limit and read it back, even if the write failed."""
    refusal = None
    may_have_applied = False
    try:
        backend.set_limit(limit.device, limit.watts)
    except PowerLimitRefused as error:
        refusal = str(error)
    except DeviceFault as error:
        refusal = f"write result unknown: {error.reason}"
        may_have_applied = True
    try:
        enforced = _read_limit(backend, limit.device).enforced_watts
    except DeviceFault:
        enforced = None
    return _WriteResult(refusal=refusal, enforced_watts=enforced, may_have_applied=may_have_applied)


def _is_raise(limit: Limit, before: EnforcedLimit) -> bool:
    """Whether the limit exceeds the enforced limit or a pending lower one."""
    known = [
        watts for watts in (before.enforced_watts, before.requested_watts) if watts is not None
    ]
    return bool(known) and limit.watts > min(known)


def _why_raises_wait(
    reductions: Iterable[Limit], outcomes: Mapping[str, LimitOutcome]
) -> str | None:
    """Return why raises must wait, or None once all reductions are enforced."""
    for limit in reductions:
        enforced = outcomes[limit.device].enforced_watts
        if enforced is None:
            return f"postponed: the limit of {limit.device} is unknown"
        if enforced > limit.watts:
            return f"postponed: {limit.device} still enforces {enforced} W, not {limit.watts} W"
    return None


def _written(limit: Limit, before: EnforcedLimit, enforced_watts: int | None) -> LimitWritten:
    return LimitWritten(
        device=limit.device,
        asked_watts=limit.watts,
        before_watts=before.enforced_watts,
        enforced_watts=enforced_watts,
    )


def _refused(
    limit: Limit, enforced_watts: int | None, reason: str, *, may_have_applied: bool = False
) -> LimitRefused:
    return LimitRefused(
        device=limit.device,
        asked_watts=limit.watts,
        enforced_watts=enforced_watts,
        reason=reason,
        may_have_applied=may_have_applied,
    )


def _unknown(device: str) -> EnforcedLimit:
    return EnforcedLimit(device=device, enforced_watts=None, requested_watts=None)


def _absence(what: str, answer: Absence | Exception) -> Absence:
    if isinstance(answer, DeviceCallTimeout):
        return Absence(what=what, reason=_error_text(answer), code=ReasonCode.TIMED_OUT.value)
    return answer if isinstance(answer, Absence) else Absence(what=what, reason=_error_text(answer))


def _error_text(error: Exception) -> str:
    """Format an exception on one line."""
    return " ".join(str(error).split()) or type(error).__name__


def entry_before(
    number: int,
    at_unix_seconds: float,
    request: SetLimits,
    limits: Sequence[Limit],
    limits_before: Mapping[str, EnforcedLimit],
) -> dict[str, object]:
    """Build the record of requested and current limits, written before a change."""
    changes = [
        {
            "device": limit.device,
            "asked_watts": limit.watts,
            "before_watts": limits_before[limit.device].enforced_watts,
        }
        for limit in limits
    ]
    return {**_journal_header(number, at_unix_seconds, request, "before"), "changes": changes}


def entry_after(
    number: int, at_unix_seconds: float, request: SetLimits, outcomes: Sequence[LimitOutcome]
) -> dict[str, object]:
    """Build the record of a change's outcomes."""
    entries: list[dict[str, object]] = []
    for outcome in outcomes:
        entry: dict[str, object] = {
            "device": outcome.device,
            "asked_watts": outcome.asked_watts,
            "enforced_watts": outcome.enforced_watts,
        }
        if isinstance(outcome, LimitRefused):
            entry["refused"] = outcome.reason[:TEXT_MAX]
        entries.append(entry)
    return {**_journal_header(number, at_unix_seconds, request, "after"), "outcomes": entries}


def _journal_header(
    number: int, at_unix_seconds: float, order: SetLimits, phase: str
) -> dict[str, object]:
    return {
        "at_unix_seconds": round(at_unix_seconds, 3),
        "order": number,
        "phase": phase,
        "source": order.source[:NAME_MAX],
        "reason": order.reason[:TEXT_MAX],
    }
