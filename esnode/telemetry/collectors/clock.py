"""Clock synchronization collector. Calls adjtimex(2) in read-only mode."""

import ctypes
import errno
import os
import signal
import subprocess
import sys
from collections.abc import Callable

from cluster.base.structs import dataclass
from esnode.base.clock import boottime_seconds, unix_seconds
from esnode.drivers.files import Unreadable, read_text
from esnode.model.readings.hardware import ClockReading
from esnode.model.readings.host import Absence
from esnode.telemetry.collectors.base import CollectFailed

# Source: linux/timex.h and adjtimex(2).
STA_NANO = 0x2000
TIME_ERROR = 5
_FREQUENCY_UNIT = 65536 * 1e6
"""`freq` is in ppm with a 16-bit fraction."""

READING_WIDTH_SECONDS = 0.0005
"""Maximum gap between two clock reads for step detection."""
_TRIES = 5

FORBIDDEN = "blocked by the service's system call filter: add it to SystemCallFilter"
_PROBE = "import ctypes; ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(512))"
_PROBE_SECONDS = 10.0


class _Timex(ctypes.Structure):
    _fields_ = (
        ("modes", ctypes.c_uint),
        ("offset", ctypes.c_long),
        ("freq", ctypes.c_long),
        ("maxerror", ctypes.c_long),
        ("esterror", ctypes.c_long),
        ("status", ctypes.c_int),
        ("constant", ctypes.c_long),
        ("precision", ctypes.c_long),
        ("tolerance", ctypes.c_long),
        ("time", ctypes.c_long * 2),
        ("tick", ctypes.c_long),
        ("ppsfreq", ctypes.c_long),
        ("jitter", ctypes.c_long),
        ("shift", ctypes.c_int),
        ("stabil", ctypes.c_long),
        ("jitcnt", ctypes.c_long),
        ("calcnt", ctypes.c_long),
        ("errcnt", ctypes.c_long),
        ("stbcnt", ctypes.c_long),
        ("tai", ctypes.c_int),
        ("padding", ctypes.c_int * 11),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockDiscipline:
    """The result of adjtimex(2), in kernel units."""

    state: int
    status: int
    offset: int
    frequency: int
    maximum_error: int
    estimated_error: int
    constant: int
    tick: int
    tai: int


def is_adjtimex_fatal() -> bool:
    """Whether seccomp would kill this process for calling adjtimex; probed in a subprocess.

    Common systemd filters classify the call as setting the clock.
    """
    status = read_text("/proc/self/status")
    if isinstance(status, Unreadable) or "Seccomp:\t2" not in status:
        return False
    command = (sys.executable, "-I", "-S", "-c", _PROBE)
    try:
        probe = subprocess.run(command, capture_output=True, timeout=_PROBE_SECONDS, check=False)
    except OSError, subprocess.TimeoutExpired:  # unknown, so assume the worst
        return True
    return probe.returncode == -signal.SIGSYS


def read_adjtimex() -> ClockDiscipline:
    """Call adjtimex(2); raise `OSError` on failure."""
    library = ctypes.CDLL(None, use_errno=True)
    timex = _Timex()
    state = library.adjtimex(ctypes.byref(timex))
    if state < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return ClockDiscipline(
        state=state,
        status=timex.status,
        offset=timex.offset,
        frequency=timex.freq,
        maximum_error=timex.maxerror,
        estimated_error=timex.esterror,
        constant=timex.constant,
        tick=timex.tick,
        tai=timex.tai,
    )


class ClockCollector:
    """Reads the kernel's clock discipline."""

    name = "clock"

    def __init__(
        self,
        *,
        ask: Callable[[], ClockDiscipline] = read_adjtimex,
        is_deadly: Callable[[], bool] = is_adjtimex_fatal,
        wall_clock: Callable[[], float] = unix_seconds,
        boot_clock: Callable[[], float] = boottime_seconds,
    ) -> None:
        self._read_discipline = ask
        self._is_call_fatal = is_deadly
        self._may_call: bool | None = None
        self._wall_clock = wall_clock
        self._boot_clock = boot_clock

    def read(self) -> ClockReading:
        """Read the clock state.

        Raises:
            CollectFailed: neither the discipline nor the clocks can be read.
        """
        lead = self._read_lead()
        try:
            discipline = self._read_discipline_safely()
        except (OSError, AttributeError) as error:  # AttributeError: a C library without it
            reason = f"adjtimex: {getattr(error, 'strerror', None) or error}"
            if lead is None:
                raise CollectFailed(reason) from None
            absence = Absence(what="clock_discipline", reason=reason)
            return ClockReading(
                unix_seconds=self._wall_clock(), wall_lead_seconds=lead, absent=(absence,)
            )
        unit = 1e-9 if discipline.status & STA_NANO else 1e-6
        return ClockReading(
            is_synchronized=discipline.state != TIME_ERROR,
            offset_seconds=discipline.offset * unit,
            maximum_error_seconds=discipline.maximum_error / 1e6,
            estimated_error_seconds=discipline.estimated_error / 1e6,
            frequency_ratio=1 + discipline.frequency / _FREQUENCY_UNIT,
            tai_offset_seconds=discipline.tai,
            status_bits=discipline.status,
            loop_constant=discipline.constant,
            tick_seconds=discipline.tick / 1e6,
            unix_seconds=self._wall_clock(),
            wall_lead_seconds=lead,
        )

    def _read_discipline_safely(self) -> ClockDiscipline:
        """Call adjtimex, unless a probe has shown that seccomp would kill the agent for it."""
        if self._may_call is None:
            self._may_call = not self._is_call_fatal()
        if not self._may_call:
            raise PermissionError(errno.EPERM, FORBIDDEN)
        return self._read_discipline()

    def _read_lead(self) -> float | None:
        """Return wall time minus time since boot; ``None`` if every attempt was preempted."""
        for _ in range(_TRIES):
            before = self._boot_clock()
            wall = self._wall_clock()
            after = self._boot_clock()
            if after - before <= READING_WIDTH_SECONDS:
                return wall - (before + after) / 2
        return None
