"""Readings of a BMC's sensors."""

from esnode.drivers.ipmi import DCMI_COMMAND, SENSORS_COMMAND, ProcessOutcome
from esnode.telemetry.collectors.ipmi import IpmiCollector


def elist(rows):
    """Expand ``name|entity|reading;...`` to the output of `sdr elist`."""
    return "".join(
        f"{name:<16} | 3Ah | {'ns' if value == 'No Reading' else 'ok'}  | {entity:>4} | "
        f"{value}{' Watts' * value.isdigit()}\n"
        for name, entity, value in (row.split("|") for row in rows.split(";") if row)
    )


def bmc(sensors, supplies="", **options):
    def run(command, deadline):
        rows = {DCMI_COMMAND: "", SENSORS_COMMAND: sensors}.get(command[1:], supplies)
        return ProcessOutcome(exit_status=0, output=elist(rows), errors="")

    return IpmiCollector(run=run, **options).read()
