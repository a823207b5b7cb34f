"""The agent warns if a part, such as a PCIe link, stays slower than it was earlier
since the boot.
"""

import re

import pytest
import trio

from esnode.agent.hardware_decline import DeclineMonitor
from esnode.drivers.ipmi import parse_sensors
from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.gpu_detail import GpuDetail, GpuFabric, GpuLink
from esnode.model.readings.hardware import RdmaPortReading, RdmaReading
from esnode.model.readings.host import InterfaceReading, NetworkReading
from esnode.model.readings.power import IpmiReading
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.model.readings.system import LinkReading, NetworkDetail


def gpu(generation=5, width=16, load=1.0, link="active", problems=(), **fields):
    reading = GpuReading(
        identity=GpuIdentity(uuid="GPU-1", index=0, name="H100", vendor="nvidia"),
        pcie_link_generation=generation,
        pcie_link_width=width,
        utilization_ratio=load,
        **fields,
    )
    detail = GpuDetail(
        uuid="GPU-1",
        links=(GpuLink(link=0, state="active"), GpuLink(link=1, state=link)),
        fabric=GpuFabric(state="completed", problems=problems),
    )
    return {"gpus": (GpuState(uuid="GPU-1", index=0, is_up=True, reading=reading, detail=detail),)}


def nic(carrier=True, gigabits=100, packets=9, is_wired=True, losses=0):
    counts = {
        f"{way}_{what}_total": packets
        for way in ("receive", "transmit")
        for what in ("bytes", "packets", "errors", "dropped")
    }
    usage = InterfaceReading(interface="eth0", speed_bytes_per_second=gigabits * 125e6, **counts)
    link = LinkReading(
        interface="eth0", has_carrier=carrier, is_wired=is_wired, carrier_downs_total=losses
    )
    return {
        "network": NetworkReading(interfaces=(usage,)),
        "network_detail": NetworkDetail(links=(link,)),
    }


def infiniband(state):
    port = RdmaPortReading(device="mlx5_0", port="1", link_layer="InfiniBand", state_number=state)
    return {"rdma": RdmaReading(ports=(port,))}


def fan(rpm, status="ok"):
    table = parse_sensors(f"FAN1 | 41h | {status} | 29.1 | {rpm} RPM")
    return {"ipmi": IpmiReading(sensors=table.sensors)}


class Machine:
    def __init__(self, folder, boot_id="first"):
        self.monitor = DeclineMonitor(folder, lambda: boot_id)
        self.now = 0

    def show(self, parts, seconds):
        for _ in range(seconds):
            self.now += 1
            self.monitor.observe(Snapshot(taken_at_seconds=self.now, sequence=self.now, **parts))
        return [condition.message for condition in self.monitor.conditions()]


@pytest.mark.parametrize(
    ("good", "bad", "message"),
    [
        (gpu(), gpu(generation=2), "GPU 0: the PCIe generation fell from 5 to 2"),
        (gpu(load=0), gpu(width=8), "GPU 0: the PCIe link fell from 16 lanes to 8"),
        (gpu(), gpu(link="inactive"), "GPU 0: 1 of 2 NVLinks are up"),
        (nic(), nic(carrier=False), "Interface eth0: the link is down"),
        (nic(), nic(gigabits=25), "Interface eth0: the link fell from 100 to 25 Gb/s"),
        (infiniband(4), infiniband(1), "InfiniBand port mlx5_0/1: the link is down"),
        (fan(9000), fan(0), "Fan sensor FAN1: the fan has stopped"),
    ],
)
def test_only_a_lasting_decline_is_reported(tmp_path, good, bad, message):
    machine = Machine(tmp_path)

    assert machine.show(bad, 100) == []
    for _ in range(2):
        assert machine.show(good, 10) == []
        assert machine.show(bad, 50) == []
    assert machine.show(bad, 20) == [message]
    assert machine.show({}, 20) == [message]
    assert machine.show(good, 10) == []


@pytest.mark.parametrize(
    ("good", "bad", "message"),
    [
        (
            gpu(),
            gpu(problems=("route_unhealthy",)),
            "GPU 0: the NVLink fabric reports route unhealthy",
        ),
        (
            gpu(),
            gpu(problems=("incorrect_configuration",)),
            "GPU 0: the NVLink fabric reports incorrect configuration",
        ),
        (
            gpu(),
            gpu(recovery_action=5),
            "GPU 0: the NVLink fabric reports an IMEX domain that needs recovery",
        ),
    ],
)
def test_fault_that_the_device_reports_needs_no_earlier_reading(tmp_path, good, bad, message):
    machine = Machine(tmp_path)

    for _ in range(2):
        assert machine.show(bad, 50) == []
        assert machine.show(bad, 20) == [message]
        assert machine.show(good, 10) == []


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (gpu(), gpu(generation=1, width=1, load=0)),
        (gpu(), gpu(generation=2, performance_state=5)),
        (gpu(), gpu(link="sleep")),
        (gpu(), gpu(link=None, width=None)),
        (gpu(), gpu(link="inactive", is_mig_enabled=True)),
        (nic(), nic(carrier=None)),
        (nic(packets=0), nic(packets=0, carrier=False)),
        (nic(is_wired=False), nic(is_wired=False, carrier=False)),
        (fan(9000), fan(2000)),
        (fan(0), fan(0)),
        (fan(0, "ns"), fan(0, "ns")),
        (fan(300, "cr"), fan(300, "cr")),
    ],
)
def test_idle_unused_and_switched_off_parts_raise_nothing(tmp_path, before, after):
    machine = Machine(tmp_path)
    machine.show(before, 10)

    assert machine.show(after, 200) == []


def test_slow_link_counts_across_pauses_and_ends_with_its_removal(tmp_path):
    machine = Machine(tmp_path)
    machine.show(gpu(), 10)
    for _ in range(4):
        machine.show(gpu(generation=2), 20)
        messages = machine.show(gpu(generation=1, load=0), 100)

    assert messages == ["GPU 0: the PCIe generation fell from 5 to 2"]
    assert machine.show({}, 70) == []


def test_errors_are_reported_only_while_they_recur(tmp_path):
    machine = Machine(tmp_path)

    seen = [machine.show(nic(losses=losses), 120) for losses in (50, 90, 91, 92)]

    assert seen == [[], [], [], ["Interface eth0: link losses keep occurring"]]
    assert machine.show(nic(losses=92), 600) == []


@pytest.mark.parametrize(("boot_id", "count"), [("first", 1), ("second", 0)])
async def test_best_level_outlasts_a_restart_but_not_a_reboot(
    tmp_path, monkeypatch, autojump_clock, boot_id, count
):
    async def run_inline(call, **_):
        return call()

    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)
    for machine, width in ((Machine(tmp_path), 16), (Machine(tmp_path, boot_id), 8)):
        machine.show(gpu(width=width), 10)
        with trio.move_on_after(1):
            await machine.monitor.run()

    assert len(machine.show(gpu(width=8), 100)) == count


@pytest.mark.parametrize("rating", ["cr", "lnr"])
def test_fan_that_has_never_turned_is_only_a_notice(tmp_path, rating):
    machine = Machine(tmp_path)

    (message,) = machine.show(fan(0, rating), 70)
    assert "dead or absent" in message
    assert [(one.kind, one.severity) for one in machine.monitor.conditions()] == [
        ("fan_absent", "info")
    ]

    assert machine.show(fan(9000), 10) == []
    assert machine.show(fan(0, rating), 70) == ["Fan sensor FAN1: the fan has stopped"]


@pytest.mark.parametrize(("rating", "kinds"), [("lnr", ["hardware_degraded"]), ("ok", [])])
@pytest.mark.parametrize("is_file_older", [False, True])
async def test_fan_that_turned_in_an_earlier_boot_is_a_warning_if_the_bmc_misses_it(
    tmp_path, monkeypatch, autojump_clock, rating, kinds, is_file_older
):
    async def run_inline(call, **_):
        return call()

    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)
    path = tmp_path / "hardware-levels.json"
    for boot_id, parts in (("first", fan(9000)), ("second", gpu()), ("third", {})):
        machine = Machine(tmp_path, boot_id)
        machine.show(parts, 10)
        with trio.move_on_after(1):
            await machine.monitor.run()
        if is_file_older and boot_id == "first":  # as 0.10.0 wrote it
            text, count = re.subn(r',\s*"turned_fans":\s*\[[^]]*]', "", path.read_text())
            assert count == 1
            path.write_text(text)

    machine.show(fan(0, rating), 70)
    assert [condition.kind for condition in machine.monitor.conditions()] == kinds
