"""Readings of power sensors and of the BMC, and the node power derived from them."""

from esnode.model.readings.power import (
    DcmiPowerReading,
    PowerReading,
    PowerSensorReading,
)
from esnode.model.readings.sample import Reading
from esnode.model.readings.snapshot import PowerState
from esnode.telemetry.derive.power import (
    EnergyPrice,
    PowerDeriver,
)

NO_PRICE = EnergyPrice()


def dcmi(watts: float, *, is_active: bool = True) -> DcmiPowerReading:
    return DcmiPowerReading(
        power_watts=watts,
        minimum_watts=None,
        maximum_watts=None,
        average_watts=None,
        is_active=is_active,
    )


def sensor(name: str, watts: float, *, driver: str = "") -> PowerSensorReading:
    return PowerSensorReading(
        chip="bmc", sensor=name, label=name, power_watts=watts, chip_driver=driver
    )


METER = PowerReading(
    sensors=(sensor("power1", 90.0, driver="nvme"), sensor("power1", 520.0, driver="power_meter"))
)


def fold_once(
    fold: PowerDeriver,
    reading: Reading,
    now: float,
    *,
    cpu_ratio: float | None = None,
    gpu_watts: float | None = 0.0,
    price: EnergyPrice = NO_PRICE,
    envelope: float | None = None,
) -> PowerState:
    return fold.derive(
        reading,
        cpu_utilization_ratio=cpu_ratio,
        gpu_watts=gpu_watts,
        price=price,
        envelope_watts=envelope,
        now=now,
    )
