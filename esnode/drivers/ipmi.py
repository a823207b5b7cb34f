"""Runs `ipmitool` with time and output limits, since a BMC can hang, and parses its output.

Source for the formats: ipmitool, lib/ipmi_dcmi.c and lib/ipmi_sdr.c.

The BMC (baseboard management controller) is the server's service processor, and IPMI its protocol.
DCMI is an IPMI extension that reports the draw of the whole server. The SDR is the BMC's list of
sensors, in which an *entity* identifies the component that a sensor belongs to.
"""

import math
import os
import re
import signal
import subprocess
import threading
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Self

from cluster.base import system
from cluster.base.structs import dataclass
from esnode.base.syscalls import fixed_size_memfd
from esnode.drivers.hwmon import MAX_POWER_WATTS
from esnode.model.readings.host import Absence
from esnode.model.readings.power import BmcSensorReading, DcmiPowerReading, PowerSensorReading

DEVICES = ("/dev/ipmi0", "/dev/ipmi/0", "/dev/ipmidev/0")
"""ipmitool tries these in order and reports only the last error (src/plugins/open/open.c)."""

DCMI_COMMAND = ("dcmi", "power", "reading")
SENSORS_COMMAND = ("sdr", "elist", "full")
READING_COMMAND = ("sensor", "reading")
"""Followed by sensor names."""

MAX_TEMPERATURE_CELSIUS = 1000.0
MAX_FAN_SPEED_RPM = 1e6
"""Values above these limits are BMC errors."""

MAX_OUTPUT_BYTES = 1 << 20
"""A controller with 500 sensors prints about 40 kB."""

_SLACK_BYTES = 64 << 10
"""The kernel may reject a whole block that crosses the end of the buffer, so a buffer within one
block of its end counts as full.
"""

_GRACE_SECONDS = 2.0
"""How long a killed process may take to die. One that takes longer is stuck in the kernel."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessOutcome:
    """Result of running a program."""

    exit_status: int
    output: str
    errors: str
    is_overdue: bool = False
    """Killed at the deadline."""
    is_cut: bool = False
    """The output reached its size limit."""


class ProcessUnavailable(Exception):
    """The program could not be started."""

    def __init__(self, reason: str, *, is_absent: bool = False) -> None:
        super().__init__(reason)
        self.is_absent = is_absent
        """The program is not installed."""


RunProcess = Callable[[Sequence[str], float], ProcessOutcome]
"""(command, deadline in seconds) to outcome. Raises `ProcessUnavailable`."""


class _BoundedOutput:
    """A fixed-size memfd for a child process's output."""

    def __init__(self, limit_bytes: int) -> None:
        self.descriptor = fixed_size_memfd("output", limit_bytes)
        self._limit_bytes = limit_bytes

    def text(self) -> str:
        """Return the output. The shared file offset marks its end."""
        length = os.lseek(self.descriptor, 0, os.SEEK_CUR)
        written = os.pread(self.descriptor, min(length, self._limit_bytes), 0)
        return written.decode("utf-8", "backslashreplace")

    def is_full(self) -> bool:
        """Whether the output may have been truncated."""
        return os.lseek(self.descriptor, 0, os.SEEK_CUR) > self._limit_bytes - _SLACK_BYTES

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self.descriptor)


class ProcessRunner:
    """Runs one program at a time and kills its process group at the deadline."""

    def __init__(
        self,
        *,
        max_output_bytes: int = MAX_OUTPUT_BYTES,
        grace_seconds: float = _GRACE_SECONDS,
        kill_group: Callable[[int, int], None] = system.kill_group,
    ) -> None:
        self._max_output_bytes = max_output_bytes
        self._grace_seconds = grace_seconds
        self._kill_group = kill_group
        self._lock = threading.Lock()
        self._running: subprocess.Popen[bytes] | None = None
        self._stuck: subprocess.Popen[bytes] | None = None
        self._is_closed = False

    def __call__(self, command: Sequence[str], deadline_seconds: float) -> ProcessOutcome:
        """Run a command to its end or its deadline.

        Raises:
            ProcessUnavailable: it could not be started, an earlier one cannot be killed, or the
                runner is closed.
        """
        with self._lock:
            # A process stuck in the kernel outlives SIGKILL: never start a second beside it.
            if self._stuck is not None and self._stuck.poll() is None:
                pid = self._stuck.pid
                raise ProcessUnavailable(f"{command[0]} (pid {pid}) hangs and cannot be killed")
            self._stuck = None
            if self._is_closed:
                raise ProcessUnavailable(f"{command[0]} was not started: esnode is shutting down")
            try:
                with (
                    _BoundedOutput(self._max_output_bytes) as output,
                    _BoundedOutput(self._max_output_bytes) as errors,
                ):
                    return self._run(command, deadline_seconds, output, errors)
            except OSError as error:
                raise ProcessUnavailable(
                    explain_start(command[0], error),
                    is_absent=isinstance(error, FileNotFoundError),
                ) from None

    def close(self) -> None:
        """Kill the running program and reject new ones, so that none outlives the agent."""
        self._is_closed = True
        self._kill_running()

    def _kill_running(self) -> None:
        process = self._running
        # Not yet reaped, so the PID cannot have been reused.
        if process is not None and process.poll() is None:
            self._kill_group(process.pid, signal.SIGKILL)

    def _run(
        self,
        command: Sequence[str],
        deadline_seconds: float,
        output: _BoundedOutput,
        errors: _BoundedOutput,
    ) -> ProcessOutcome:
        path = os.environ.get("PATH", os.defpath)
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output.descriptor,
            stderr=errors.descriptor,
            env={"LC_ALL": "C", "PATH": f"{path}:/usr/local/sbin:/usr/sbin:/sbin"},
            start_new_session=True,
        )
        self._running = process
        if self._is_closed:  # closed while starting
            self._kill_running()
        is_overdue = False
        try:
            process.wait(deadline_seconds)
        except subprocess.TimeoutExpired:
            is_overdue = True
            # Not yet reaped, so the process group ID cannot have been reused.
            self._kill_group(process.pid, signal.SIGKILL)
            try:
                process.wait(self._grace_seconds)
            except subprocess.TimeoutExpired:
                self._stuck = process
        return ProcessOutcome(
            exit_status=-signal.SIGKILL if process.returncode is None else process.returncode,
            output=output.text(),
            errors=errors.text(),
            is_overdue=is_overdue,
            is_cut=output.is_full() or errors.is_full(),
        )


def explain_start(program: str, error: OSError) -> str:
    """Explain why a program could not be started."""
    if isinstance(error, FileNotFoundError):
        return f"{program} is not installed: install the package ipmitool, or turn ipmi off"
    if isinstance(error, PermissionError):
        return f"{program} may not be run by this user: check its mode and the agent's confinement"
    return f"{program} cannot be run: {error.strerror or type(error).__name__}"


def find_device(devices: Sequence[str] = DEVICES) -> str | None:
    """Return the path of the IPMI device, if one exists."""
    return next(filter(os.path.exists, devices), None)


def has_no_device(outcome: ProcessOutcome, devices: Sequence[str] = DEVICES) -> bool:
    """Whether ipmitool found no BMC or no IPMI driver."""
    stderr = outcome.errors.lower()
    is_reported_missing = "could not open device" in stderr and "permission denied" not in stderr
    return is_reported_missing and find_device(devices) is None


def explain_exit(outcome: ProcessOutcome, devices: Sequence[str] = DEVICES) -> str:
    """Explain a failed ipmitool run, with a remedy if known."""
    error_lines = [line.strip() for line in outcome.errors.splitlines() if line.strip()]
    first = ascii(error_lines[0][:160])[1:-1] if error_lines else "no error output"
    stderr = outcome.errors.lower()
    if "could not open device" in stderr and "permission denied" in stderr:
        return "permission denied for /dev/ipmi0: run as root or give this user access to it"
    if "could not open device" in stderr and (device := find_device(devices)):
        return f"{device} exists, but this user cannot open it: install 60-esnode-ipmi.rules"
    if has_no_device(outcome, devices):
        return "no /dev/ipmi0: load ipmi_si and ipmi_devintf, unless the host has no controller"
    return f"ipmitool ended with status {outcome.exit_status}: {first}"


def parse_value(text: str) -> float | None:
    """Parse a finite number, or return None."""
    # Python accepts "1_000" as a number, so make any underscore invalid.
    try:
        value = float(text.replace("_", "x"))
    except ValueError:
        return None
    return value if math.isfinite(value) else None


def find_power_fault(watts: float) -> str | None:
    """Return why a power reading is implausible, or None."""
    if watts <= 0:
        return f"the BMC reports {watts:g} W: it is not measuring"
    if watts > MAX_POWER_WATTS:
        return f"the BMC reports {watts:g} W: implausibly high"
    return None


_DCMI_LABELS = {
    "now": "instantaneous power reading",
    "minimum": "minimum during sampling period",
    "maximum": "maximum during sampling period",
    "average": "average power reading over sample period",
}


def parse_dcmi(text: str) -> DcmiPowerReading | Absence:
    """Parse the output of `dcmi power reading`.

    BMCs report an unknown draw as 0 W or as deactivated measurement; both become an absence.
    """
    # A line has a label and a value, as in "Instantaneous power reading:   220 Watts".
    pairs = (line.partition(":") for line in text.splitlines())
    lines = {label.strip().lower(): value.strip() for label, colon, value in pairs if colon}
    values: dict[str, float | None] = {}
    for key, label in _DCMI_LABELS.items():
        number, _, unit = lines.get(label, "").partition(" ")
        values[key] = parse_value(number) if unit.strip() == "Watts" else None
    watts = values["now"]
    state = lines.get("power reading state is")
    if watts is None:
        return Absence(what="dcmi", reason="the output has no instantaneous power reading")
    if state != "activated":
        shown = ascii((state or "not given")[:40])[1:-1]
        return Absence(what="dcmi", reason=f"power measurement is {shown}: {watts:g} W not used")
    fault = find_power_fault(watts)
    if fault is not None:
        return Absence(what="dcmi", reason=fault)
    return DcmiPowerReading(
        power_watts=watts,
        minimum_watts=_keep_draw(values["minimum"]),
        maximum_watts=_keep_draw(values["maximum"]),
        average_watts=_keep_draw(values["average"]),
        is_active=True,
    )


def _keep_draw(watts: float | None) -> float | None:
    return watts if watts is not None and find_power_fault(watts) is None else None


@dataclass(frozen=True, slots=True, kw_only=True)
class SensorTable:
    """Power, temperature and fan readings from a BMC sensor table."""

    power_sensors: tuple[PowerSensorReading, ...]
    sensors: tuple[BmcSensorReading, ...]
    absent: tuple[Absence, ...]
    zero_sensors: tuple[PowerSensorReading, ...] = ()
    """Power sensors that read exactly 0 W."""
    unread_sensors: tuple[str, ...] = ()
    """The names of the sensors without a reading."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Row:
    name: str
    place: str
    """Entity, e.g. ``10.1``; empty where the table has none."""
    value: str
    unit: str
    status: str


# The second column of `sdr elist`, such as "0Eh".
_SENSOR_NUMBER = re.compile(r"[0-9A-Fa-f]{2}h")
# Readings that mean "no value".
_SILENT_VALUES = frozenset({"na", "no reading", "disabled", "not readable", "unknown"})
_IGNORED_UNITS = frozenset({"Volts", "Amps", "discrete"})
# A sensor with such a name is reported as absent if its unit is not supported.
_EXPORTED_KIND = re.compile(r"fan|temp|power|pwr", re.IGNORECASE)
_CRITICAL_STATES = frozenset({"cr", "nr", "lcr", "lnr"})
_SILENT_STATES = frozenset({"ns", "na"})


def _split_row(line: str) -> _Row | None:
    """One line of `sdr elist`, `sdr list` or `sensor`, which differ in their columns."""
    cells = [" ".join(cell.split()) for cell in line.split("|")]
    if len(cells) < 3 or not cells[0]:
        return None
    name = cells[0]
    place = ""
    if len(cells) == 5 and _SENSOR_NUMBER.fullmatch(cells[1]):  # sdr elist
        _, _, status, place, reading = cells
        value, _, unit = reading.partition(" ")
    elif len(cells) == 3:  # sdr list
        _, reading, status = cells
        value, _, unit = reading.partition(" ")
    else:  # sensor
        reading, unit, status = cells[1:4]
        value = reading
    if reading.lower() in _SILENT_VALUES or status.lower() in _SILENT_STATES:
        value = ""
    unit = unit.partition(",")[0]  # states can follow: "615 Watts, Presence detected"
    return _Row(name=name, place=place, value=value, unit=unit, status=status)


def parse_sensors(text: str) -> SensorTable | None:
    """Read a sensor table; sensors of other kinds (volts, switches) are left out.

    Names are made unique by entity, because some controllers call every sensor ``Temp``.
    ``None`` when nothing in the text has the form of a sensor.
    """
    rows = [row for line in text.splitlines() if (row := _split_row(line)) is not None]
    if not rows:
        return None
    power: list[PowerSensorReading] = []
    others: list[BmcSensorReading] = []
    absent: list[Absence] = []
    named = list(zip(_unique_names(rows), rows, strict=True))
    for name, row in named:
        reading = _read_row(name, row)
        if isinstance(reading, PowerSensorReading):
            power.append(reading)
        elif isinstance(reading, BmcSensorReading):
            others.append(reading)
        elif reading is not None:
            absent.append(reading)
    return SensorTable(
        power_sensors=tuple(power),
        sensors=tuple(others),
        absent=tuple(absent),
        zero_sensors=tuple(
            _power_sensor(name, row, 0.0)
            for name, row in named
            if row.unit == "Watts" and parse_value(row.value) == 0
        ),
        unread_sensors=tuple(name for name, row in named if not row.value),
    )


def parse_readings(text: str) -> dict[str, float]:
    """Read the ``NAME | VALUE`` lines of `READING_COMMAND`, omitting implausible power."""
    lines = (line.rpartition("|") for line in text.splitlines())
    values = {" ".join(name.split()): parse_value(value.strip()) for name, _, value in lines}
    return {
        name: watts
        for name, watts in values.items()
        if name and watts is not None and (watts == 0 or find_power_fault(watts) is None)
    }


def _power_sensor(name: str, row: _Row, watts: float) -> PowerSensorReading:
    entity = row.place.partition(".")[0]
    return PowerSensorReading(
        chip="bmc", sensor=name, label=row.name, power_watts=watts, entity=entity
    )


def _unique_names(rows: list[_Row]) -> list[str]:
    """Return a name for each row. Duplicates get their entity and, if necessary, a number."""
    taken = Counter(row.name for row in rows)
    names = [f"{row.name} {row.place}".strip() if taken[row.name] > 1 else row.name for row in rows]
    counts: Counter[str] = Counter()
    unique: list[str] = []
    for name in names:
        counts[name] += 1
        unique.append(name if counts[name] == 1 else f"{name} #{counts[name]}")
    return unique


def _read_row(name: str, row: _Row) -> PowerSensorReading | BmcSensorReading | Absence | None:
    """Convert a row to a reading or an absence; None for a kind that is not exported."""
    what = f"ipmi:{name}"
    if not row.value:
        return Absence(what=what, reason=f"the BMC has no reading for this sensor ({row.status})")
    value = parse_value(row.value)
    if value is None:
        return None
    if row.unit == "Watts":
        fault = find_power_fault(value)
        if fault is not None:
            return Absence(what=what, reason=fault)
        return _power_sensor(name, row, value)
    if row.unit in ("degrees C", "degrees F"):
        celsius = value if row.unit == "degrees C" else (value - 32) / 1.8
        if abs(celsius) > MAX_TEMPERATURE_CELSIUS:
            return Absence(
                what=what, reason=f"the BMC reports an implausible {celsius:g} degrees C"
            )
        return BmcSensorReading(sensor=name, kind="temperature", temperature_celsius=celsius)
    if row.unit == "RPM":
        if not 0 <= value <= MAX_FAN_SPEED_RPM:
            return Absence(what=what, reason=f"the BMC reports an implausible {value:g} RPM")
        is_critical = row.status.lower() in _CRITICAL_STATES
        return BmcSensorReading(
            sensor=name, kind="fan", fan_speed_rpm=value, is_critical=is_critical
        )
    if row.unit not in _IGNORED_UNITS and _EXPORTED_KIND.search(name):
        shown = ascii(f"{value:g} {row.unit[:40]}".strip())
        return Absence(what=what, reason=f"the BMC reports {shown}: this unit is not supported")
    return None
