"""The BMC collector with the real ipmitool, against OpenIPMI's simulator of a large BMC."""

import shutil
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import psutil
import pytest

from esnode.cli.bundle.raw_sources import read_bmc
from esnode.drivers.ipmi import ProcessRunner
from esnode.telemetry.collectors.ipmi import IpmiCollector
from esnode.telemetry.collectors.ipmi_total import IpmiTotalCollector
from tests.support.harness.agent.agents import wait_until

pytestmark = [
    pytest.mark.peers,
    pytest.mark.skipif(
        not (shutil.which("ipmi_sim") and shutil.which("ipmitool")),
        reason="needs the packages openipmi and ipmitool",
    ),
]

TEMPERATURES = 235
CELSIUS, WATTS = 1, 6
LAN = """name "bmc"
set_working_mc 0x20
startlan 1
  addr 127.0.0.1 0
  priv_limit admin
  allowed_auths_admin none
  guid a123456789abcdefa123456789abcdef
endlan
user 1 true "" "" admin 10 none
"""


def record(number, kind, body, name):
    """A sensor data record, as in section 43 of the IPMI 2.0 specification."""
    body = [0x20, 0, number, *body, 0xC0 | len(name), *name.encode()]
    return "main_sdr_add 0x20 " + " ".join(map(hex, [number, 0, 0x51, kind, len(body), *body]))


def analog(number, name, sensor_type, unit, factor, raw):
    body = [7, 1, 0x45, 0x40, sensor_type, 1, *[0] * 7, unit, 0, 0, factor, *[0] * 22]
    yield f"sensor_add 0x20 0 {number} {sensor_type} 1"
    yield record(number, 1, body, name)
    yield f"sensor_set_value 0x20 0 {number} {raw} 0"


def supply(number, bay, states):
    body = [10, bay, 0x45, 0x40, 8, 0x6F, 0, 0, 0, 0, 0x0F, 0, 0xC0, *[0] * 10]
    yield f"sensor_add 0x20 0 {number} 8 0x6f"
    yield record(number, 2, body, f"PS{bay} Status")
    yield from (f"sensor_set_bit 0x20 0 {number} {state} 1 0" for state in states)


def commands():
    yield "mc_setbmc 0x20"
    yield "mc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02"
    for number in range(1, TEMPERATURES + 1):
        yield from analog(number, f"Temp {number}", 1, CELSIUS, 1, 40)
    yield from analog(240, "Pwr Consumption", 3, WATTS, 14, 200)
    yield from supply(241, 1, [0])
    yield from supply(242, 2, [0, 1])  # present, and failed
    for number in (*range(1, TEMPERATURES + 1), 240, 241, 242):
        yield f"sensor_set_event_support 0x20 0 {number} enable scanning per-state" + (
            " 000000000000000" * 4
        )
    yield "mc_enable 0x20"


class Ipmitool:
    """Sends each command to the simulator, through a relay that counts its requests."""

    def __init__(self, relay, simulator_port):
        self._relay = relay
        self._simulator = "127.0.0.1", simulator_port
        self._run = ProcessRunner()
        self.requests = []

    def __call__(self, command, deadline_seconds):
        program, *words = command
        port = str(self._relay.getsockname()[1])
        options = "-I", "lan", "-H", "127.0.0.1", "-p", port, "-A", "NONE"
        self.requests.append(0)
        with ThreadPoolExecutor(1) as pool:
            outcome = pool.submit(self._run, (program, *options, *words), 60)
            client = None
            while not outcome.done():
                with suppress(TimeoutError):
                    packet, sender = self._relay.recvfrom(1024)
                    if sender != self._simulator:
                        client = sender
                        self.requests[-1] += 1
                    if client:
                        self._relay.sendto(packet, self._simulator if sender == client else client)
        return outcome.result()


@pytest.fixture
def ipmitool(tmp_path):
    (tmp_path / "lan.conf").write_text(LAN)
    (tmp_path / "bmc.emu").write_text("\n".join(commands()) + "\n")
    words = ["ipmi_sim", "-c", "lan.conf", "-f", "bmc.emu", "-s", ".", "-n"]
    with (
        socket.socket(type=socket.SOCK_DGRAM) as relay,
        subprocess.Popen(words, cwd=tmp_path, stdin=subprocess.DEVNULL) as simulator,
    ):
        relay.bind(("127.0.0.1", 0))
        relay.settimeout(0.05)
        try:
            sockets = psutil.Process(simulator.pid).net_connections
            wait_until(lambda: sockets("udp"), seconds=30, why="the simulator listens")
            yield Ipmitool(relay, sockets("udp")[0].laddr.port)
        finally:
            simulator.kill()


def test_large_bmc_is_read_with_one_request_per_sensor(ipmitool):
    now = [0.0]
    collector = IpmiTotalCollector(
        IpmiCollector(run=ipmitool), listing_seconds=30, clock=lambda: now[0]
    )

    listed = collector.read()
    now[0] = 2.0
    polled = collector.read()

    assert [(supply.sensor, supply.is_ok) for supply in listed.supplies] == [
        ("PS1 Status", True),
        ("PS2 Status", False),
    ]
    assert [sensor.temperature_celsius for sensor in listed.sensors] == [40] * TEMPERATURES
    assert [sensor.power_watts for sensor in polled.power_sensors] == [2800]
    assert polled.total_call_seconds is not None
    _, dump, supplies, listing, total = ipmitool.requests
    assert dump > 2 * TEMPERATURES
    assert max(supplies, total) < 50
    assert TEMPERATURES < listing < TEMPERATURES + 50


def test_support_bundle_fetches_the_records_once(ipmitool):
    text = read_bmc(ipmitool)

    assert text.index("PS2 Status") < text.index(f"Temp {TEMPERATURES}")
    _, _, supplies, listing = ipmitool.requests
    assert supplies < 50
    assert listing < TEMPERATURES + 50
