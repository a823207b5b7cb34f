"""Derive node power, from a meter or else a model flagged as an estimate, and integrate energy.

The model adds the processors, the GPUs, a constant for the rest of the board, and the losses of the
power supplies. A *zone* is a domain of RAPL, the CPU's energy counters: a package, its DRAM, or the
platform (``psys``). The *inlet* is the AC side of the supplies, and the *envelope* is a configured
draw above which the node is flagged.
"""

import re

from cluster.base.structs import dataclass, replace
from esnode.model.readings.power import (
    ACPI_METER_CHIPS,
    PROCESSOR_CHIPS,
    PowerReading,
    RaplZoneReading,
)
from esnode.model.readings.sample import Reading, Sample
from esnode.model.readings.snapshot import NodePower, PowerState, RaplZoneState
from esnode.telemetry.derive.counters import Integral, WrappingEnergy
from esnode.telemetry.derive.node_meters import (
    SUPPLY_LOSS_RATIO,
    lagging_meter,
    select_meter,
    socket_watts,
)

ZONE_CEILING_WATTS = 5000.0
"""No processor package draws this much: a larger step is a counter that jumped (kepler#897)."""

MODEL_BASE_WATTS = 60.0
"""Model: fans, board, disks and idle memory of a plain server without its processors."""
MODEL_LOSS_RATIO = SUPPLY_LOSS_RATIO
MODEL_IDLE_WATTS_PER_CPU = 1.5
MODEL_BUSY_WATTS_PER_CPU = 5.0
"""Model, where RAPL cannot be read: a server processor of 64 threads idles near 100 W and draws
near 320 W, so 1.5 W and 5 W a thread."""


_PART_WATTS_MAX = 20_000.0
_UNREAD_PACKAGE = re.compile(r"rapl:[a-z]+-rapl:[0-9a-f]+")
"""Matches the name under which a RAPL package that could not be read is reported."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EnergyPrice:
    """Price and carbon intensity per kilowatt-hour; ``None`` if not configured."""

    price_per_kilowatt_hour: float | None = None
    currency: str = ""
    carbon_grams_per_kilowatt_hour: float | None = None


class PowerDeriver:
    """Derives node power and energy from successive readings."""

    def __init__(self) -> None:
        self._zones: dict[str, WrappingEnergy] = {}
        self._energy = Integral()
        self._cost: float | None = None
        self._carbon: float | None = None

    def derive(
        self,
        reading: Reading,
        *,
        cpu_utilization_ratio: float | None,
        gpu_watts: float | None,
        price: EnergyPrice,
        envelope_watts: float | None,
        now: float,
        meter_efficiency: float = 1.0,
        estimated_gpu_watts: float | None = None,
    ) -> PowerState:
        """Return the state at `now`. `gpu_watts` is the total GPU draw; ``None`` if unknown.

        `estimated_gpu_watts` then stands in for the node's estimate, but never rejects a meter.
        """
        zones = self._derive_zones(reading.power, now=now)
        node, rejected = select_meter(reading, now=now, gpu_watts=gpu_watts)
        lagging = lagging_meter(reading, node, now=now) if rejected else None
        node = _at_inlet(node, meter_efficiency)
        lagging = _at_inlet(lagging, meter_efficiency)
        if node is None:
            node = model_node_power(
                reading,
                zones,
                cpu_utilization_ratio=cpu_utilization_ratio,
                gpu_watts=estimated_gpu_watts if gpu_watts is None else gpu_watts,
                now=now,
            )
        if node is not None:
            joules = self._energy.add(
                node.power_watts,
                now - node.age_seconds,
                gap_seconds=max(10.0, _gap_seconds(reading)),
            )
            self._charge(joules, price)
        exceeded = None
        if node is not None and envelope_watts is not None:
            exceeded = node.power_watts > envelope_watts
        return PowerState(
            node=node,
            node_energy_joules_total=self._energy.total,
            zones=zones,
            energy_cost_total=self._cost if price.price_per_kilowatt_hour is not None else None,
            energy_cost_currency=price.currency,
            carbon_grams_total=(
                self._carbon if price.carbon_grams_per_kilowatt_hour is not None else None
            ),
            envelope_watts=envelope_watts,
            is_envelope_exceeded=exceeded,
            absent=rejected,
            lagging=lagging,
        )

    def _charge(self, joules: float, price: EnergyPrice) -> None:
        # Accumulate at the current price, so that a reload does not reprice past energy.
        kilowatt_hours = joules / 3.6e6
        if price.price_per_kilowatt_hour is not None:
            self._cost = (self._cost or 0.0) + kilowatt_hours * price.price_per_kilowatt_hour
        if price.carbon_grams_per_kilowatt_hour is not None:
            grams = kilowatt_hours * price.carbon_grams_per_kilowatt_hour
            self._carbon = (self._carbon or 0.0) + grams

    def _derive_zones(
        self, sample: Sample[PowerReading] | None, *, now: float
    ) -> tuple[RaplZoneState, ...]:
        power = sample.fresh(now) if sample else None
        if sample is None or power is None:
            return ()
        return tuple(self._derive_zone(zone, sample.taken_at_seconds) for zone in power.zones)

    def _derive_zone(self, zone: RaplZoneReading, taken_at: float) -> RaplZoneState:
        energy = self._zones.setdefault(zone.path, WrappingEnergy(ceiling_watts=ZONE_CEILING_WATTS))
        energy.add(zone.energy_microjoules, zone.energy_range_microjoules, taken_at)
        return RaplZoneState(
            path=zone.path,
            zone=zone.zone,
            socket=zone.socket,
            power_watts=energy.power_watts,
            energy_joules_total=energy.total_joules,
        )


def _at_inlet(meter: NodePower | None, efficiency: float) -> NodePower | None:
    """Add the losses in front of a DC meter. An estimate already includes losses."""
    if meter is None or meter.is_estimated:
        return meter
    return replace(meter, power_watts=meter.power_watts / efficiency)


def _gap_seconds(reading: Reading) -> float:
    """Return the longest time for which any source of the node's draw stays fresh."""
    samples = (reading.ipmi, reading.power, reading.chassis, reading.node_meter, reading.cpu)
    return max((sample.stale_after_seconds for sample in samples if sample), default=10.0)


def model_node_power(
    reading: Reading,
    zones: tuple[RaplZoneState, ...],
    *,
    cpu_utilization_ratio: float | None,
    gpu_watts: float | None,
    now: float,
) -> NodePower | None:
    """Estimate node power from the board, CPUs, GPUs and supply losses.

    Returns ``None`` instead of a partial estimate while the CPU load or any GPU's draw is unknown,
    unless superchip module meters cover both.
    """
    power = (reading.power.fresh(now) if reading.power else None) or PowerReading()
    modules = socket_watts(power, "module")
    if reading.power and modules is not None and modules >= (gpu_watts or 0.0):
        return _estimate(modules, now - reading.power.taken_at_seconds)
    cpu = reading.cpu.fresh(now) if reading.cpu else None
    if cpu is None or reading.cpu is None or gpu_watts is None:
        return None
    processors = _processor_watts(power, zones, len(cpu.cpu_mode_seconds), cpu_utilization_ratio)
    if processors is None:
        return None
    # The node draws at least as much as any of its parts.
    parts = [
        sensor.power_watts
        for sensor in power.sensors
        if sensor.chip_driver in ACPI_METER_CHIPS and sensor.power_watts <= _PART_WATTS_MAX
    ]
    parts += [zone.power_watts or 0.0 for zone in zones if zone.zone == "psys"]
    return _estimate(max((processors + gpu_watts, *parts)), now - reading.cpu.taken_at_seconds)


def _processor_watts(
    power: PowerReading, zones: tuple[RaplZoneState, ...], cpus: int, utilization: float | None
) -> float | None:
    """Return the measured draw of CPUs and memory if every socket is read, else model it.

    The measured sources are tried in this order: Grace's sensors, the RAPL zones, and the hwmon
    drivers of CPUs. `cpus` is the number of logical CPUs. The result is None if the model is needed
    but the utilisation or that number is unknown.
    """
    if (grace := socket_watts(power, "grace")) is not None:
        return grace
    measured = sum(zone.power_watts or 0.0 for zone in zones if zone.zone in ("package", "dram"))
    packages = [zone.power_watts for zone in zones if zone.zone == "package"]
    has_unread = any(_UNREAD_PACKAGE.fullmatch(absence.what) for absence in power.absent)
    if packages and all(packages) and not has_unread:
        return measured
    for driver in PROCESSOR_CHIPS:
        sockets = [sensor.power_watts for sensor in power.sensors if sensor.chip_driver == driver]
        if sockets and driver not in power.incomplete_drivers and max(sockets) < ZONE_CEILING_WATTS:
            return sum(sockets)
    if utilization is None or not cpus:
        return None

    # The model is linear in the utilisation. Whatever was measured is a lower bound.
    span = MODEL_BUSY_WATTS_PER_CPU - MODEL_IDLE_WATTS_PER_CPU
    return max(measured, cpus * (MODEL_IDLE_WATTS_PER_CPU + span * utilization))


def _estimate(device_watts: float, age_seconds: float) -> NodePower:
    watts = (MODEL_BASE_WATTS + device_watts) / (1 - MODEL_LOSS_RATIO)
    return NodePower(power_watts=watts, source="model", is_estimated=True, age_seconds=age_seconds)
