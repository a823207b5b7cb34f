"""The unmet conditions that a power controller reports just after its start."""

import random

from esnode.power.controller import PowerController
from esnode.power.dependencies import NodePowerSettings, PowerDependencies
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.enforce.setter import Journal, PowerSetter
from esnode.power.gate import PowerGate
from esnode.power.plan.device_limits import PowerDevices
from esnode.power.rack.ledger_store import LedgerStore
from esnode.power.report.audit import PowerAudit
from esnode.readings.gpu import GpuIdentity, GpuReading
from esnode.readings.snapshot import GpuState, Snapshot
from tests.support.fakes.limit_devices import MemoryDevice, MemoryDevices


async def test_persistence_is_reported_as_soon_as_the_devices_are_known(tmp_path):
    """A preview may follow the discovery before the next snapshot does."""
    backend = MemoryDevices({"gpu0": MemoryDevice(enforced_watts=700, requested_watts=700)})
    writer = CapWriter(
        PowerSetter([backend], Journal(tmp_path)),
        PowerDevices(settle_seconds=2.0, rest_watts=100),
        clock=lambda: 100.0,
        notify=lambda notice: None,
    )
    dependencies = PowerDependencies(
        settings=NodePowerSettings(settle_seconds=2.0),
        gate=PowerGate(),
        ledger_store=LedgerStore(tmp_path, lambda line: None),
        audit=PowerAudit(tmp_path, lambda: 0.0),
        clock=lambda: 100.0,
        rng=random.Random(7),
        read_boot_id=lambda: "b1",
    )
    power = PowerController(dependencies, writer)
    identity = GpuIdentity(uuid="gpu0", index=0, name="TITAN V", vendor="nvidia")
    reading = GpuReading(identity=identity, is_persistence_enabled=False)
    gpu = GpuState(uuid="gpu0", is_up=True, reading=reading, age_seconds=0.0)
    power.tick(Snapshot(taken_at_seconds=0.0, sequence=1, gpus=(gpu,)))

    await writer.discover()

    assert "persistence_off" in [finding.kind for finding in power.findings]
