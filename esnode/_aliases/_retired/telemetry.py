"""Released functions for telemetry that the agent no longer uses."""

from esnode.drivers.ipmi_supplies import parse_supply_states
from esnode.readings.power import PowerSensorReading, SupplyReading
from esnode.readings.sample import Reading
from esnode.readings.snapshot import NodePower
from esnode.telemetry.derive.node_meters import select_meter, supply_watts


def parse_supplies(text: str) -> tuple[SupplyReading, ...]:
    """Parse lines like ``PS1 Status | C8h | ok | 10.1 | Presence detected``.

    Supplies without a state, such as empty bays, are omitted.
    """
    return tuple(state for state in parse_supply_states(text) if isinstance(state, SupplyReading))


def choose_node_power(reading: Reading, *, now: float) -> NodePower | None:
    """Return the draw from the best meter with a fresh reading, or ``None``."""
    return select_meter(reading, now=now)[0]


def supply_input_watts(sensors: tuple[PowerSensorReading, ...]) -> float | None:
    """Sum the power supply input sensors; ``None`` if there are none."""
    inputs = supply_watts(sensors, "input")
    return sum(inputs) if inputs else None
