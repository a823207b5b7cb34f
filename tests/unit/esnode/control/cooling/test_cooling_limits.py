"""Thermal limits survive an agent's restart."""

import random
from dataclasses import dataclass
from pathlib import Path

import pytest

from esnode.control.cooling.limits import ThermalLimits
from esnode.control.cooling.policy import SavedGpuThermalState
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.enforce.setter import Journal, PowerSetter
from esnode.power.gate import PowerGate
from esnode.power.node.controller import PowerController
from esnode.power.node.dependencies import NodePowerSettings, PowerDependencies
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.rack.ledger_store import LedgerStore
from esnode.power.report.audit import PowerAudit
from tests.support.fakes.limit_devices import MemoryDevice, MemoryDevices


@dataclass
class Bench:
    """A 700 W GPU with a thermal limit of 600 W, and an agent that has just restarted."""

    backend: MemoryDevices
    power: PowerController
    limits: ThermalLimits
    clock: list[float]

    @property
    def gate(self) -> PowerGate:
        return self.power.deps.gate

    async def write(self) -> list[int]:
        """Apply the thermal limits, and return the watts of every write so far."""
        await self.limits.write()
        return [watts for _, watts in self.backend.writes]


async def begin(folder: Path, device: MemoryDevice) -> Bench:
    backend, clock = MemoryDevices({"gpu0": device}), [100.0]
    setter = PowerSetter([backend], Journal(folder))
    devices = PowerDevices(settle_seconds=2.0, rest_watts=100)
    hardware = CapWriter(setter, devices, clock=lambda: clock[0], notify=lambda notice: None)
    dependencies = PowerDependencies(
        settings=NodePowerSettings(settle_seconds=2.0),
        gate=PowerGate(),
        ledger_store=LedgerStore(folder, lambda line: None),
        audit=PowerAudit(folder, lambda: 0.0),
        clock=lambda: clock[0],
        rng=random.Random(7),
        read_boot_id=lambda: "b1",
    )
    power = PowerController(dependencies, hardware)
    await hardware.discover()
    limits = ThermalLimits(power)
    limits.resume("gpu0", 600, 700)
    return Bench(backend, power, limits, clock)


def kept_watts(bench: Bench) -> int | None:
    """Return the power limit for cooling that the agent would save for its next start."""
    kept = SavedGpuThermalState(
        gpu="gpu0",
        level="hot",
        ceiling_watts=None,
        flap_count=0,
        left_age_seconds=0.0,
        penalty_seconds=0.0,
    )
    return bench.limits.with_applied_limits([kept])[0].ceiling_watts


def found(watts: int) -> MemoryDevice:
    return MemoryDevice(enforced_watts=watts, requested_watts=watts)


@pytest.mark.parametrize("watts", [350, 700])
async def test_no_limit_is_written_until_budget_status_is_known(tmp_path: Path, watts: int) -> None:
    bench = await begin(tmp_path, found(watts))

    assert await bench.write() == []

    bench.gate.close("it has an account", is_governed=True)
    assert await bench.write() == []


@pytest.mark.parametrize(
    ("watts", "held", "back"),
    [
        pytest.param(350, [], [], id="somebody went lower: it stays there"),
        pytest.param(600, [], [700], id="as it was left"),
        pytest.param(700, [600], [600, 700], id="the machine has started anew"),
    ],
)
async def test_resumed_thermal_limit_only_lowers(
    tmp_path: Path, watts: int, held: list[int], back: list[int]
) -> None:
    bench = await begin(tmp_path, found(watts))
    bench.gate.open()

    assert await bench.write() == held

    bench.limits.update_target("gpu0", None)  # it is cool again
    assert await bench.write() == back
    await bench.write()
    assert bench.limits.claims == {}


async def test_restore_begun_before_first_read_ends_at_the_found_limit(
    tmp_path: Path,
) -> None:
    bench = await begin(tmp_path, found(350))
    bench.limits.update_target("gpu0", None)
    await bench.write()

    bench.gate.open()

    assert await bench.write() == []
    assert bench.limits.claims == {}


async def test_baseboard_limit_is_not_recorded_as_the_original(
    tmp_path: Path,
) -> None:
    bench = await begin(tmp_path, MemoryDevice(enforced_watts=350, requested_watts=600))
    bench.gate.open()

    await bench.write()

    assert bench.limits.original_watts == {"gpu0": 700}


async def test_gpu_with_unknown_enforced_limit_is_skipped_until_readable(
    tmp_path: Path,
) -> None:
    device = found(700)
    bench = await begin(tmp_path, device)
    device.is_lost = True
    bench.gate.open()

    assert await bench.write() == []

    device.is_lost = False
    assert await bench.write() == [600]


async def test_refused_raise_is_not_seen_as_external_after_restart(
    tmp_path: Path,
) -> None:
    device = found(600)
    bench = await begin(tmp_path, device)
    bench.gate.open()
    await bench.write()
    device.refuses = True

    bench.limits.update_target("gpu0", 650)
    await bench.write()

    assert kept_watts(bench) == 600


@pytest.mark.parametrize("watts", [600, 700])
async def test_externally_lowered_limit_is_kept_and_recognized_after_restart(
    tmp_path: Path, watts: int
) -> None:
    device = found(watts)
    bench = await begin(tmp_path, device)
    bench.gate.open()
    await bench.write()
    device.enforced_watts = device.requested_watts = 350

    bench.clock[0] += 10.0
    await bench.write()

    assert device.requested_watts == 350
    assert kept_watts(bench) == 600
