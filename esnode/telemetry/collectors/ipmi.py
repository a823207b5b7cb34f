"""BMC collector: chassis power, power supplies, temperatures and fans."""

from collections.abc import Callable, Sequence

from cluster.base.structs import replace
from esnode.base.clock import monotonic_seconds
from esnode.drivers.ipmi import (
    DCMI_COMMAND,
    SENSORS_COMMAND,
    ProcessOutcome,
    ProcessRunner,
    ProcessUnavailable,
    RunProcess,
    explain_exit,
    has_no_device,
    parse_dcmi,
    parse_sensors,
)
from esnode.drivers.ipmi_supplies import (
    SUPPLIES_COMMAND,
    clear_sensors,
    missing_supplies,
    parse_supply_states,
)
from esnode.model.readings.host import Absence
from esnode.model.readings.power import DcmiPowerReading, IpmiReading, SupplyReading
from esnode.telemetry.collectors.base import CollectFailed, CollectUnavailable
from esnode.telemetry.collectors.sensor_records import SensorRecords

DEADLINE_SECONDS = 15.0
"""Per command; a healthy BMC lists its sensors in 1 to 8 s over the local interface."""


class IpmiCollector:
    """Queries the local BMC with one ipmitool process at a time."""

    name = "ipmi"

    def __init__(
        self,
        *,
        binary: str = "ipmitool",
        deadline_seconds: float = DEADLINE_SECONDS,
        run: RunProcess | None = None,
        power_sensor: str | None = None,
        clock: Callable[[], float] = monotonic_seconds,
    ) -> None:
        """`power_sensor` is a comma-separated list of the sensors that sum to the node's draw."""
        names = (" ".join(name.split()) for name in (power_sensor or "").split(","))
        self._total_sensors = tuple({name.casefold(): name for name in names if name}.values())
        self._binary = binary
        self._filled_bays: set[str] = set()
        """The power supply bays that have been seen to hold a supply."""
        self._deadline_seconds = deadline_seconds
        self._run = run or ProcessRunner()
        self.records = SensorRecords(self.run_command, deadline_seconds, clock)

    def read(self) -> IpmiReading:
        """Query DCMI power, then power supplies, then the other sensors.

        Raises:
            CollectFailed: ipmitool or the device is missing, the BMC hangs, or every query fails.
        """
        absent: list[Absence] = []
        dcmi_outcome, dcmi_error = self.run_command(DCMI_COMMAND)
        dcmi: DcmiPowerReading | None = None
        if dcmi_error:
            absent.append(Absence(what="dcmi", reason=dcmi_error))
        else:
            parsed = parse_dcmi(dcmi_outcome.output)
            if isinstance(parsed, Absence):
                absent.append(parsed)
            else:
                dcmi = parsed
        if dcmi_outcome.is_overdue:
            # Skip the sensor query, which is much slower.
            raise CollectFailed(dcmi_error)
        self.records.refresh()
        supplies = self._read_supplies()
        sensors_outcome, sensors_error = self.records.run(SENSORS_COMMAND)
        # Output truncated by an error or timeout is still usable.
        table = parse_sensors(sensors_outcome.output)
        if sensors_error or table is None:
            reason = sensors_error or "the output contains no sensors"
            absent.append(Absence(what="sensors", reason=reason))
        if table is None and not sensors_outcome.is_overdue:
            self.records.expire()
        # The supplies alone are worth a reading, because they can show a fault or its repair.
        has_supplies = (
            supplies.supplies or supplies.missing_supplies or supplies.clear_supply_sensors
        )
        if dcmi is None and table is None and not has_supplies:
            raise CollectFailed("; ".join(dict.fromkeys(absence.reason for absence in absent)))
        return replace(
            supplies,
            dcmi=dcmi,
            power_sensors=table.power_sensors if table else (),
            sensors=table.sensors if table else (),
            total_sensors=self._total_sensors,
            zero_sensors=table.zero_sensors if table else (),
            unread_sensors=table.unread_sensors if table else (),
            absent=(*absent, *supplies.absent, *(table.absent if table else ())),
        )

    def _read_supplies(self) -> IpmiReading:
        """Return a reading of the power supplies alone."""
        outcome, error = self.records.run(SUPPLIES_COMMAND)
        text = outcome.output
        if error:
            text = text[: text.rfind("\n") + 1]  # a line that is cut off may have lost its fault
        states = list(parse_supply_states(text))
        absent = [state for state in states if isinstance(state, Absence)]
        supplies = tuple(state for state in states if isinstance(state, SupplyReading))
        if error or not supplies:
            reason = error or "the BMC reports no power supply status"
            absent.append(Absence(what="supplies", reason=reason))
        if error:
            return IpmiReading(supplies=supplies, absent=tuple(absent))
        missing = missing_supplies(text, self._filled_bays)
        clear = clear_sensors(text)
        return IpmiReading(
            supplies=supplies,
            missing_supplies=missing,
            unpaired_supplies=tuple(name for name in missing if name not in self._filled_bays),
            clear_supply_sensors=clear,
            is_supply_list_complete=bool(supplies or clear),
            absent=tuple(absent),
        )

    def run_command(
        self, arguments: Sequence[str], deadline_seconds: float | None = None
    ) -> tuple[ProcessOutcome, str]:
        """Run ipmitool; return its outcome and an error message, empty on success."""
        # Leave the temporary file of `-S FILE` out of messages.
        shown = arguments[2:] if arguments[0] == "-S" else arguments
        command_line = f"{self._binary} {' '.join(shown)}"
        deadline_seconds = deadline_seconds or self._deadline_seconds
        try:
            outcome = self._run((self._binary, *arguments), deadline_seconds)
        except ProcessUnavailable as unavailable:
            if unavailable.is_absent:
                raise CollectUnavailable(str(unavailable)) from None
            return ProcessOutcome(exit_status=-1, output="", errors=""), str(unavailable)
        if outcome.is_overdue:
            return outcome, (
                f"{command_line} timed out after {deadline_seconds:g} s and was killed; "
                "raise ipmi_deadline if the BMC is only slow"
            )
        if outcome.is_cut:
            return outcome, f"{command_line} exceeded the output size limit"
        if has_no_device(outcome):
            raise CollectUnavailable(explain_exit(outcome))
        if outcome.exit_status != 0:
            return outcome, explain_exit(outcome)
        return outcome, ""
