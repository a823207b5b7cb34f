"""Applies a node's cap to its devices through the power setter.

The *cap* is the most that the node may draw at its power inlet. The *setter* is the privileged
component that writes limits to GPUs and CPUs, in this process or in a root helper. It *journals*
each write first, and raises no limit while it cannot.

Calls may hang, so they run in threads, bounded by the setter's deadlines. A reduction completes
when the devices confirm it or the wait times out. A raise completes immediately, because the new
cap also bounds the transition.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence

import structlog
import trio

from cluster.base.structs import dataclass
from esnode.base.inputs.errors import shortened_list
from esnode.model.codes import ReasonCode
from esnode.model.readings.busy_driver import BusyDriverCheck
from esnode.model.readings.host import Absence
from esnode.model.readings.limits import UNLISTED, UNSUPPORTED, EnforcedLimit, Limit
from esnode.power.enforce.boot_records import describe_missing_gpus
from esnode.power.enforce.original_store import OriginalStore
from esnode.power.enforce.setter import (
    LimitsRead,
    LimitsSet,
    ListRanges,
    RangesListed,
    ReadLimits,
    Refused,
    Reply,
    Request,
    SetLimits,
    SetterUnavailable,
)
from esnode.power.enforce.setter.messages import ClockLimitResult, SetClockLimit, SetPersistence
from esnode.power.enforce.setter.remote import Setter
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.plan.external_writers import (
    QUIET_SECONDS,
    ExternallyLowered,
    Finding,
    LimitContested,
)

log = structlog.get_logger("esnode.power")

POLL_SECONDS = 0.1
"""The interval between polls while a reduction is awaited."""
THREADS_MAX = 8
"""More than one, because a cancelled call keeps its thread until the setter answers."""
RECENT_NOTICES_MAX = 200
"""Size of the deduplication window; an external writer can cause endless distinct messages."""
APPLY_SECONDS_MIN = 2.0
"""Minimum wait for a device to apply a lower limit, regardless of settle time."""
_JOURNAL_RETRY_SECONDS = 3.0
_DRIVER_BUSY = (
    "the GPU driver is busy: calls to the GPUs time out. Power limits stay in force, and job "
    "starts wait. If this lasts for minutes, check `esnode events` for an Xid"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceNotice:
    """A device message for the audit log, optionally also an alarm."""

    line: str
    is_alarm: bool


class CapWriter:
    """Reads and writes this node's power limits.

    `devices` decides which limits are safe, and the setter writes them. This class does the I/O
    between the two: it records every request before it is sent, and every outcome and poll
    afterwards. Setter failures raise no exception; they set `error`, and make the cap unknown.
    """

    def __init__(
        self,
        setter: Setter,
        devices: PowerDevices,
        *,
        clock: Callable[[], float],
        notify: Callable[[DeviceNotice], None],
        ignored: Collection[str] = (),
    ) -> None:
        """`ignored` has the PCI addresses of accelerators that need no limit."""
        self.devices = devices
        self._ignored = ignored
        self._setter = setter
        self._limiter = trio.CapacityLimiter(THREADS_MAX)
        """Cap writes must not wait for trio's default pool, which hung look-ups can exhaust."""
        self._clock = clock
        self._notify = notify
        self._recent_notices: dict[str, float] = {}
        """When each message was last reported, oldest first."""
        self._contested: dict[str, str] = {}
        """The reason of the latest `LimitContested` per device."""
        self.error: str | None = None
        """The current setter error, if any."""
        self.journal_fault: str | None = None
        """Why the setter's journal cannot be written. While it is set, no limit is raised."""
        self._written_seconds = 0.0
        self.poll_seconds = 0.0
        """The duration of the last poll."""
        self.is_driver_busy = False
        """Whether the last poll timed out because of the driver, and not of a GPU."""
        self._busy_check = BusyDriverCheck()
        self.before_write: Callable[[], Awaitable[None]] | None = None
        """Persists which limits are this agent's."""
        self.is_any_missing = False
        """A device did not respond to the last discovery, or its range is unknown."""
        self.has_discovered = False
        """Whether a discovery has succeeded. Until then, an empty device list means nothing."""
        self.nvml_problem = ""
        """Describes a GPU on the bus that cannot be capped because NVML is missing."""

    @property
    def ongoing_problems(self) -> tuple[str, ...]:
        """Current setter and device problems."""
        problems = [line for line in (self.error, self.busy_reason, self._journal_problem) if line]
        problems += self.devices.refused_reductions()
        return (*problems, *self._contested_alarms(), *self.devices.draws.compliance.alarms)

    def _contested_alarms(self) -> Iterator[str]:
        """Yield one line for all contested devices, because one program usually raises them all."""
        is_contested = self.devices.external_writers.is_contested
        if devices := list(filter(is_contested, self._contested)):
            yield f"{shortened_list(devices, 1, is_literal=True)}: {self._contested[devices[0]]}"

    @property
    def busy_reason(self) -> str:
        """Describes a busy driver; otherwise empty."""
        return _DRIVER_BUSY if self.is_driver_busy else ""

    @property
    def _journal_problem(self) -> str:
        return "" if self.journal_fault is None else f"power limits: {self.journal_fault}"

    def track_originals(self, store: OriginalStore) -> None:
        """Persist which limits are this agent's before each write."""
        self.devices.track_originals(store.originals)
        self.before_write = store.save

    def report_missing(self, message: str) -> None:
        """Count a GPU that discovery cannot see as unbounded, until the next discovery."""
        self.devices.set_unlisted((message,))
        self.is_any_missing = True

    async def discover(self, recorded_gpu_count: int = 0) -> tuple[str, ...]:
        """Discover devices and return the reasons why any cannot be limited.

        A node with fewer GPUs than `recorded_gpu_count` is unbounded. That is decided before the
        next await, during which the governor would otherwise raise limits and open the gate.
        """
        reply = await self._request(ListRanges())
        self.is_any_missing = True
        if not isinstance(reply, RangesListed):
            return () if self.error is None else (self.error,)
        absent = reply.absent
        lost = {
            absence.what: absence.reason for absence in absent if absence.what.startswith("gpu:")
        }
        silent = [absence.what.removeprefix("limit:") for absence in absent]
        self.devices.record_discovery(reply.ranges, lost=lost, silent=silent)
        self.has_discovered = True
        self.devices.set_unlisted(self._unlisted(absent))
        missing = describe_missing_gpus(len(self.devices.gpu_names), recorded_gpu_count)
        if missing and not self.devices.unlisted:
            self.report_missing(missing)
        self.nvml_problem = ""
        if any(absence.code == ReasonCode.NVML_MISSING for absence in absent):
            supported = [absence for absence in absent if not absence.what.startswith(UNSUPPORTED)]
            self.nvml_problem = next(self._unlisted(supported), "")
        self.is_any_missing = bool(lost or self.devices.unbounded)
        await self.poll()
        other_reasons = (
            f"{absence.what}: {absence.reason}"
            for absence in absent
            if not absence.what.startswith((UNLISTED, UNSUPPORTED))
        )
        return (*self.devices.unlisted, *other_reasons)

    def _unlisted(self, absent: Sequence[Absence]) -> Iterator[str]:
        """Describe the accelerators on the bus that are neither limited nor accounted for."""
        driver_error = next(
            (f" ({absence.reason})" for absence in absent if absence.what == "limits:gpu"), ""
        )
        for absence in absent:
            _, _, address = absence.what.partition(":")
            if address in self._ignored:
                continue
            if absence.what.startswith(UNLISTED):
                yield absence.reason + driver_error
            elif absence.what.startswith(UNSUPPORTED) and not self.devices.is_rest_configured:
                yield f"{absence.reason}; include its maximum draw in power_rest_watts"

    async def accepts_reductions(
        self, on_poll: Callable[[int | None, float], None], is_superseded: Callable[[], bool]
    ) -> bool:
        """Lower each device by one watt, and return whether all of them enforce that.

        The callbacks are those of `set_cap`.
        """
        devices = self.devices
        if devices.in_force_watts is None:
            return False
        limits = devices.test_reductions()
        await self.write(limits, "testing whether the hardware accepts a lower limit again")
        deadline = self._clock() + max(APPLY_SECONDS_MIN, devices.settle_seconds)
        while True:
            started_at = self._clock()
            on_poll(await self.poll(), started_at)
            if all(self._is_applied(limit) for limit in limits):
                return True
            if devices.refused_reductions() or is_superseded() or self._clock() >= deadline:
                return False
            await self._sleep(POLL_SECONDS)

    async def poll(self) -> int | None:
        """Poll device limits and return the enforced cap, or None if unknown."""
        started_at = self._clock()
        reply = await self._request(ReadLimits())
        self.poll_seconds = self._clock() - started_at
        if not isinstance(reply, LimitsRead):
            self.is_driver_busy = False
            self._busy_check = BusyDriverCheck()
            return None
        timed_out = {
            absence.what for absence in reply.absent if absence.code == ReasonCode.TIMED_OUT
        }
        gpus = self.devices.gpu_names if timed_out else ()
        stalls = [f"limit:{gpu}" in timed_out for gpu in gpus]
        self.is_driver_busy = self._busy_check.update(
            are_all_stalled=len(stalls) > 1 and all(stalls),
            is_any_stalled=any(stalls),
            now=self._clock(),
        )
        if self.is_driver_busy:
            self.devices.forget_timeouts()
        findings = self.devices.record_poll(reply.limits, self._clock())
        for finding in findings:
            self._handle_finding(finding)
        if not all(isinstance(finding, ExternallyLowered) for finding in findings):
            await self.rebalance("a limit was changed externally")
        return self.devices.in_force_watts

    async def read(self, device: str = "") -> tuple[EnforcedLimit, ...]:
        """Return the devices' limits and draw without acting on them; empty after a failure."""
        reply = await self._request(ReadLimits(device=device))
        return reply.limits if isinstance(reply, LimitsRead) else ()

    async def set_cap(
        self,
        cap_watts: int,
        reason: str,
        on_poll: Callable[[int | None, float], None],
        *,
        is_overtaken: Callable[[], bool] = lambda: False,
    ) -> int | None:
        """Apply an inlet cap and return the enforced cap, or None if unknown.

        `on_poll` receives the result and start time of each poll. The wait ends as soon as
        `is_overtaken` reports that a lower cap is pending.
        """
        self.devices.set_cap(cap_watts)
        await self._write_plan(reason)
        # The result counts as a poll. A write's read-back is not enough: it omits the other
        # devices, and a lower BMC limit hides a write that was ignored.
        await self.poll()
        deadline = self._clock() + max(APPLY_SECONDS_MIN, self.devices.settle_seconds)
        while not (self._is_enforced(cap_watts) or is_overtaken() or self._clock() >= deadline):
            await self._sleep(POLL_SECONDS)
            started_at = self._clock()
            on_poll(await self.poll(), started_at)
        return None if self.error is not None else self.devices.in_force_watts

    async def rebalance(self, reason: str, source: str = "rack") -> None:
        """Rebalance device limits after a change in load or claims."""
        await self._write_plan(reason, source)

    async def set_clock_limit(self, device: str, megahertz: int | None) -> ClockLimitResult:
        """Cap a GPU's SM clock; None removes the cap."""
        reply = await self._request(SetClockLimit(device=device, megahertz=megahertz))
        if isinstance(reply, ClockLimitResult):
            return reply
        return ClockLimitResult(error=self.error or "unexpected reply from the power helper")

    async def set_persistence_mode(self, device: str, *, is_on: bool) -> str:
        """Switch a GPU's persistence mode, and return the error, if any. The cap stays known."""
        try:
            reply = await self._call_setter(SetPersistence(device=device, is_on=is_on))
        except SetterUnavailable as error:
            return str(error)
        return reply.reason if isinstance(reply, Refused) else ""

    def _is_applied(self, limit: Limit) -> bool:
        upper_watts = self.devices.upper_bound_watts(limit.device)
        return upper_watts is not None and upper_watts <= limit.watts

    def _is_enforced(self, cap_watts: int) -> bool:
        in_force = self.devices.in_force_watts
        return in_force is not None and in_force <= cap_watts

    async def _write_plan(self, reason: str, source: str = "rack") -> None:
        """Write the limits that the planner allows now."""
        if self.is_driver_busy:
            return  # read the limits again before changing any
        devices = self.devices
        now = self._clock()
        limits = devices.plan(now, can_raise=self.journal_fault is None)
        # Only a request can show that the journal works again, so send one even if it is empty.
        is_retry = self.journal_fault and now - self._written_seconds >= _JOURNAL_RETRY_SECONDS
        if limits or is_retry:
            is_optional = not limits or devices.is_within_bounds
            await self._send(
                SetLimits(limits=limits, reason=reason, source=source, is_optional=is_optional)
            )

    async def write(self, limits: tuple[Limit, ...], reason: str, source: str = "rack") -> None:
        """Write device limits. The caller must ensure that they fit the node's cap."""
        if limits:
            await self._send(SetLimits(limits=limits, reason=reason, source=source))

    async def _send(self, request: SetLimits) -> None:
        self._written_seconds = self._clock()
        # Record the request first: the write may apply even if no reply arrives.
        self.devices.record_request(request.limits, self._written_seconds)
        if self.before_write is not None:
            await self.before_write()
        reply = await self._request(request)
        if isinstance(reply, LimitsSet):
            self.devices.record_outcomes(reply.outcomes, self._clock())
            was_journal_working = self.journal_fault is None
            self.journal_fault = reply.journal_fault
            if was_journal_working and self._journal_problem:
                self._notify(DeviceNotice(line=self._journal_problem, is_alarm=True))

    async def _request(self, request: Request) -> Reply | None:
        """Send a request to the setter; return None if the setter is unavailable."""
        try:
            reply = await self._call_setter(request)
        except SetterUnavailable as error:
            self._record_error(str(error))
            return None
        self._record_error(reply.reason if isinstance(reply, Refused) else None)
        return reply

    async def _call_setter(self, request: Request) -> Reply:
        """Call the setter in a thread. The power simulator overrides this method and `_sleep`."""
        return await trio.to_thread.run_sync(
            self._setter.ask, request, abandon_on_cancel=True, limiter=self._limiter
        )

    async def _sleep(self, seconds: float) -> None:
        await trio.sleep(seconds)

    def _record_error(self, error: str | None) -> None:
        if error is not None and error != self.error:
            self._notify(DeviceNotice(line=error, is_alarm=True))
        self.error = error

    def _handle_finding(self, finding: Finding) -> None:
        line = f"{finding.device}: {finding.reason}"
        if isinstance(finding, LimitContested):
            self._contested[finding.device] = finding.reason
        now = self._clock()
        recent = self._recent_notices
        # A writer that is too rare for the alarm repeats one message, and the log must show each.
        if line in recent and now - recent[line] < QUIET_SECONDS:
            return
        recent.pop(line, None)
        recent[line] = now
        if len(recent) > RECENT_NOTICES_MAX:
            del recent[next(iter(recent))]
        self._notify(DeviceNotice(line=line, is_alarm=isinstance(finding, LimitContested)))
