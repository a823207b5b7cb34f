"""Selects the meter that measures the whole node, and explains each meter that is rejected.

Meters are never mixed or averaged, because they disagree (prometheus-community/ipmi_exporter#242).

The possible meters are an external one, the BMC (its DCMI power reading, a total sensor, or the sum
of the power supplies), and the ACPI power meter in hwmon. A *candidate* is either a meter's reading
or an `Absence` with the reason why that meter is unusable. A supply's *side* is its AC input or its
DC output.
"""

from collections.abc import Iterable, Iterator

from cluster.base.structs import replace
from esnode.model.readings.host import Absence
from esnode.model.readings.power import (
    ACPI_METER_CHIPS,
    METER_AGE_SECONDS_MAX,
    IpmiReading,
    PowerReading,
    PowerSensorReading,
)
from esnode.model.readings.sample import Reading
from esnode.model.readings.snapshot import NodePower
from esnode.telemetry.derive.sensor_names import (
    SupplySide,
    classify_supply,
    is_average,
    is_node_total,
    names_component,
    split_words,
)

SUPPLY_LOSS_RATIO = 0.08
"""Power supply losses: 80 PLUS Gold at half load."""

_NODE_WATTS_MAX = 40_000.0
"""Far above any server, and below the 65,535 W that BMCs report for "unknown"."""

Candidate = NodePower | Absence


def select_meter(
    reading: Reading, *, now: float, gpu_watts: float | None = None
) -> tuple[NodePower | None, tuple[Absence, ...]]:
    """Return the best plausible meter's draw, and why better meters were rejected."""
    if reading.chassis and (chassis := reading.chassis.fresh(now)):
        return _draw("simulated", chassis.power_watts, now - reading.chassis.taken_at_seconds), ()
    if gpu_watts is None:  # the GPUs that respond still give a lower bound
        gpus = (sample.fresh(now) for sample in reading.gpus.values())
        gpu_watts = sum(gpu.power_watts or 0.0 for gpu in gpus if gpu)
    rejected: dict[str, Absence] = {}
    for candidate in _candidates(reading, now):
        if isinstance(candidate, Absence):
            rejected.setdefault(candidate.what, candidate)
        elif candidate.power_watts > _NODE_WATTS_MAX:
            reason = f"reports {candidate.power_watts:.0f} W, more than a node can draw"
            rejected.setdefault(candidate.source, Absence(what=candidate.source, reason=reason))
        elif candidate.power_watts < gpu_watts:
            reason = (
                f"reports {candidate.power_watts:.0f} W while the GPUs alone draw "
                f"{gpu_watts:.0f} W: the meter lags or covers only part of the node"
            )
            rejected.setdefault(candidate.source, Absence(what=candidate.source, reason=reason))
        else:
            return candidate, tuple(rejected.values())
    return None, tuple(rejected.values())


def lagging_meter(reading: Reading, selected: NodePower | None, *, now: float) -> NodePower | None:
    """Return the meter that `select_meter` would have preferred, had the GPUs drawn less."""
    best, _ = select_meter(reading, now=now, gpu_watts=0.0)
    return None if best is None or best == selected or best.is_estimated else best


def _candidates(reading: Reading, now: float) -> list[Candidate]:
    """Return the meters in order of preference. A BMC that stopped answering polls comes last."""
    is_polled = reading.ipmi is not None and reading.ipmi.value.total_age_seconds is not None

    def is_outdated(candidate: Candidate) -> bool:
        return (
            is_polled
            and isinstance(candidate, NodePower)
            and candidate.age_seconds > METER_AGE_SECONDS_MAX
        )

    return sorted(_fresh_meters(reading, now), key=is_outdated)


def _fresh_meters(reading: Reading, now: float) -> Iterator[Candidate]:
    """Yield each meter with a fresh reading, or why it cannot be used, best first."""
    if reading.node_meter and (meter := reading.node_meter.fresh(now)):
        yield _draw("meter", meter.power_watts, now - reading.node_meter.taken_at_seconds)
    ipmi = reading.ipmi.fresh(now) if reading.ipmi else None
    ipmi_age = now - reading.ipmi.taken_at_seconds if reading.ipmi else 0.0
    if ipmi is not None:
        ipmi_age += ipmi.total_age_seconds or 0.0
        if ipmi.total_sensors:
            yield _configured_total(ipmi, ipmi_age)
        if ipmi.dcmi is not None and ipmi.dcmi.is_active and ipmi.dcmi.power_watts > 0:
            yield _draw("dcmi", ipmi.dcmi.power_watts, ipmi_age)
        yield from _supplies(ipmi, "input", ipmi_age)
        yield from _bmc_total(ipmi, ipmi_age)
    if reading.power and (power := reading.power.fresh(now)):
        yield from _acpi_meter(power, now - reading.power.taken_at_seconds)
    if ipmi is not None:
        yield from _supplies(ipmi, "output", ipmi_age)
        yield from _supplies(ipmi, "unspecified", ipmi_age)


def _draw(source: str, watts: float, age: float, *, is_estimated: bool = False) -> NodePower:
    return NodePower(power_watts=watts, source=source, is_estimated=is_estimated, age_seconds=age)


def _configured_total(ipmi: IpmiReading, age: float) -> Candidate:
    """Sum the sensors that `ipmi_power_sensor` names."""
    sensors = (*ipmi.power_sensors, *ipmi.zero_sensors)
    watts = {sensor.sensor.casefold(): sensor.power_watts for sensor in sensors}
    missing = [name for name in ipmi.total_sensors if name.casefold() not in watts]
    if not missing and (total := sum(watts[name.casefold()] for name in ipmi.total_sensors)):
        return _draw("bmc", total, age)
    reason = (
        f"the BMC has no power reading for {', '.join(map(repr, missing or ipmi.total_sensors))}: "
        "set ipmi_power_sensor to a sensor label of esnode_bmc_power_watts"
    )
    return Absence(what="ipmi_power_sensor", reason=reason)


def _bmc_total(ipmi: IpmiReading, age: float) -> Iterator[NodePower]:
    # A repeated name has a numeric suffix in `sensor`, and so is not a total.
    totals = [
        sensor for sensor in ipmi.power_sensors if is_node_total(sensor.sensor, sensor.entity)
    ]
    if totals:
        best = max(totals, key=lambda sensor: (not is_average(sensor.sensor), sensor.power_watts))
        yield _draw("bmc", best.power_watts, age)


def supply_watts(sensors: Iterable[PowerSensorReading], side: SupplySide) -> list[float]:
    """Return one reading per supply, ignoring sensors that repeat or sum other sensors."""
    watts: dict[tuple[str, ...], float] = {}
    for sensor in sensors:
        role = classify_supply(sensor.sensor, sensor.entity)
        if role is not None and role.side == side:
            watts[role.supply] = max(sensor.power_watts, watts.get(role.supply, 0.0))
    if len(watts) > 1:
        watts.pop((), None)  # an unnumbered sensor beside numbered sensors is their sum
    return list(watts.values())


def _supplies(ipmi: IpmiReading, side: SupplySide, age: float) -> Iterator[Candidate]:
    """Yield the sum of the power supplies' sensors on one side, if they have readings."""
    watts = supply_watts((*ipmi.power_sensors, *ipmi.zero_sensors), side)
    if not any(watts):
        return
    if _has_unread_supply(ipmi, side, len(watts)):
        reason = "a power supply has no power reading: the sum of the others is not the node's draw"
        yield Absence(what="psu", reason=reason)
    elif _is_saturated(max(watts), next(_bmc_total(ipmi, age), None)):
        reason = f"a power supply reports {max(watts):.0f} W, over twice the BMC's total"
        yield Absence(what="psu", reason=reason)
    else:
        efficiency = 1 - SUPPLY_LOSS_RATIO if side == "output" else 1.0
        yield _draw("psu", sum(watts) / efficiency, age, is_estimated=side != "input")


def _is_saturated(watts: float, total: NodePower | None) -> bool:
    """Whether a supply's reading is a saturated 8-bit value that the BMC's total contradicts.

    An IPMI sensor reports one byte times a scale. A raw 0xFF gives a multiple of 255, such as HPE's
    2550 W.
    """
    return total is not None and watts % 0xFF == 0 and watts > 2 * total.power_watts


def _has_unread_supply(ipmi: IpmiReading, side: SupplySide, read_count: int) -> bool:
    """Whether a supply that may carry load has no reading. Failed and absent supplies do not."""
    if not ipmi.supplies:
        roles = map(classify_supply, ipmi.unread_sensors)
        return any(role is not None and role.side == side for role in roles)
    # A supply can have several status sensors, which share its number.
    working: dict[tuple[str, ...], bool] = {}
    for supply in ipmi.supplies:
        number = tuple(filter(str.isdigit, split_words(supply.sensor)))
        working[number] = supply.is_ok and working.get(number, True)
    return sum(working.values()) > read_count


def _acpi_meter(power: PowerReading, age: float) -> Iterator[Candidate]:
    """Yield the hwmon meter that covers the whole node, if exactly one does."""
    for sensor in power.sensors:  # POWER servers have no ACPI
        if sensor.chip_driver == "ibmpowernv" and is_node_total(sensor.label):
            yield _draw("hwmon", sensor.power_watts, age)
    meters = [sensor for sensor in power.sensors if sensor.chip_driver in ACPI_METER_CHIPS]
    labels = [*(sensor.label for sensor in meters), *power.unread_meters]

    # A single meter covers the node unless its label names a component. One of several does so only
    # if its label says that it is the total.
    if len(labels) == 1:
        totals = [label for label in labels if not names_component(label)]
    else:
        totals = [label for label in labels if is_node_total(label)]
    if len(totals) == 1:
        yield from (
            replace(_draw("hwmon", meter.power_watts, age), interval_seconds=meter.interval_seconds)
            for meter in meters
            if meter.label in totals
        )
    elif meters:
        reason = "no ACPI power meter covers the node: each names a component or is one of several"
        yield Absence(what="hwmon", reason=reason)


def socket_watts(power: PowerReading, component: str) -> float | None:
    """Sum Grace's ``module`` or ``grace`` meters; ``None`` unless every socket has a reading.

    A module contains its GPUs and its Grace CPU, which contains the CPU and SysIO rails.
    """
    meters = [sensor for sensor in power.sensors if sensor.chip_driver in ACPI_METER_CHIPS]
    labels = map(split_words, (*(sensor.label for sensor in meters), *power.unread_meters))
    sockets = {words[-1] for words in labels if "socket" in words}
    watts = {
        words[-1]: meter.power_watts
        for meter in meters
        if component in (words := split_words(meter.label))
    }
    return sum(watts.values()) if watts and sockets <= watts.keys() else None
