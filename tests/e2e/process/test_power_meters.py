"""Real agents read a rack's two PDUs over SNMP, and lower their caps if those show an unexpected
load.

They also cope with losing a PDU, or the only agent that reads it.
"""

import re
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import ExitStack

import pytest

from cluster.power.emergency import HOLD_SECONDS_MAX
from esnode.drivers.simulated.driver import SimulatedGpus
from esnode.drivers.simulated.store import Store
from esnode.telemetry.collectors.chassis import ChassisCollector
from tests.support.builders.meters import config_text, table
from tests.support.fakes.redfish import bmc, reading, redfish_service
from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until
from tests.support.harness.power.power_racks import NAMES, PowerRack
from tests.support.harness.third_party.meter_servers import SECRET, SENTRY_CORD, Snmpd

pytestmark = [pytest.mark.process, pytest.mark.peers]
UNDECLARED_WATTS = 700


class MeteredRack(PowerRack):
    """A busy rack. Each PDU reports half of the machines' true draw and the undeclared load."""

    def __init__(self, folder, stack):
        super().__init__(folder, stack)
        self.undeclared_watts = 0
        self.pdus = {name: stack.enter_context(Snmpd(folder / name)) for name in "ab"}
        for name in NAMES:
            (folder / f"{name}.toml").touch()
        self.form()
        for name in NAMES:
            self.load(name, 1.0)
        self.create_budget(shared_ratio=0.7)
        slots = self.power(NAMES[0])["currencies"][0]["slots"]
        self.by_id = [slot["node"] for slot in sorted(slots, key=lambda slot: slot["node_id"])]
        done = threading.Event()
        thread = threading.Thread(target=self._measure, args=(done,))
        thread.start()
        stack.callback(thread.join)
        stack.callback(done.set)

    def flags_of(self, name):
        return *super().flags_of(name), f"--config={self.folder}/{name}.toml"

    def _measure(self, done):
        meters = [ChassisCollector(SimulatedGpus(self.machine_path(n), "h100x2")) for n in NAMES]
        while not done.wait(0.25):
            self.true_watts = self.undeclared_watts + sum(one.read().power_watts for one in meters)
            for pdu in self.pdus.values():
                pdu.serve({SENTRY_CORD: round(self.true_watts / 2)})

    def configure(self, name, **keys):
        keys |= {"preset": "servertech", "community": SECRET, "interval": "0.5s", "max_age": "5s"}
        tables = (table("snmp", pdu.port, id=feed, **keys) for feed, pdu in self.pdus.items())
        (self.folder / f"{name}.toml").write_text(config_text(*tables))
        self.agents[name].process.send_signal(signal.SIGHUP)

    def total(self, name):
        return self.power(name)["rack_meter"] or {}

    def throttle(self, name):
        return self.power(name)["cap"]["throttle_watts"]

    def caps(self):
        return sum(map(self.cap, NAMES))

    def wait_for(self, state, names=NAMES):
        for name in names:
            wait_until(
                lambda name=name: self.total(name).get("state") == state,
                seconds=60,
                why=f"{state} on {name}",
            )

    def overload(self):
        self.undeclared_watts = UNDECLARED_WATTS
        wait_until(
            lambda: self.true_watts > self.budget_watts,
            seconds=60,
            why="the rack exceeds its budget",
        )
        wait_until(lambda: all(map(self.throttle, NAMES)), seconds=60, why="every node throttles")
        wait_until(
            lambda: self.true_watts < self.budget_watts,
            seconds=60,
            why="the rack is back under budget",
        )


@pytest.fixture
def rack(tmp_path):
    with ExitStack() as stack:
        yield MeteredRack(tmp_path, stack)


@pytest.mark.slow
@pytest.mark.parametrize("recovered", [0.25, pytest.param(1, marks=pytest.mark.slow)])
def test_an_undeclared_load_lowers_the_caps_until_it_goes(rack, recovered):
    for name in NAMES:
        rack.configure(name)
    rack.wait_for("ok")
    last = rack.by_id[-1]
    wait_until(
        lambda: {m["state"] for m in rack.power(last)["meters"]} == {"standby"},
        seconds=60,
        why="two readers",
    )
    wait_until(
        lambda: abs(rack.total(last)["unaccounted_watts"] or 0) < 50,
        seconds=60,
        why="each PDU counts once",
    )
    wait_until(
        lambda: rack.caps() > rack.allowed_watts - 50, seconds=60, why="the whole budget is in use"
    )

    rack.overload()

    def is_named():
        screen = run_esnode(rack.folder, "power", "status", f"--state-dir={rack.state_dir(last)}")
        found = re.search(r"unaccounted +(\d+) W", screen.stdout)
        return found and abs(int(found[1]) - UNDECLARED_WATTS) < 50

    wait_until(is_named, seconds=60, why="status names the unaccounted watts")
    wait_until(
        lambda: rack.agents[last].samples("esnode_rack_meter_up") == {'{currency="rack:r01"}': 1},
        seconds=30,
        why="the next tick",
    )
    lowered, cut = rack.caps(), sum(map(rack.throttle, NAMES))
    assert lowered < rack.allowed_watts - 300
    rack.undeclared_watts = 0
    wait_until(
        lambda: sum(map(rack.throttle, NAMES)) <= (1 - recovered) * cut,
        seconds=300,
        why="the cut ends",
    )
    wait_until(
        lambda: rack.caps() > lowered + recovered * cut - 50, seconds=60, why="the caps recover"
    )
    assert rack.check_budget().violation_count == 0


@pytest.mark.slow
def test_killing_a_pdu_or_its_only_reader_is_survived_and_shown(rack):
    *others, reader = rack.by_id  # the reader is not one of the two witnesses
    rack.configure(reader)
    rack.wait_for("ok")

    rack.pdus["b"].stop()
    rack.wait_for("unreachable")
    screen = rack.run("power", "status", on=others[0], code=1)
    assert re.search(rf"metered +- +meter b on {reader} does not respond", screen), screen
    assert rack.agents[others[0]].samples("esnode_rack_power_metered_watts") == {}
    rack.pdus["b"].start()
    rack.wait_for("ok")

    rack.overload()
    rack.agents[reader].end(signal.SIGKILL)
    rack.wait_for("no_reader", others)
    screen = rack.run("power", "status", on=others[0], code=1)
    assert "the emergency throttle stays" in screen
    audited = len(rack.audit(reader))
    rack.start(reader)
    rack.wait_for("ok")
    wait_until(lambda: rack.throttle(reader), seconds=60, why="the restarted node throttles again")
    caps = [entry for entry in rack.audit(reader)[audited:] if entry["kind"] == "cap"]
    assert [cap for cap in caps if cap["asked_watts"] > cap["before_watts"] + 50] == []


# Long, but every run checks that unknown is never zero.
def test_a_lost_reader_raises_no_cap_in_a_mixed_version_rack(rack, release):
    old, new, reader = rack.by_id
    rack.agents[old].end()
    rack.start(old, **release.environment)
    rack.configure(reader)
    rack.wait_for("ok", [new, reader])
    rack.overload()
    rack.agents[reader].end(signal.SIGKILL)
    rack.wait_for("no_reader", [new])

    def gpu_limits():
        """Return the sum of the GPU limits, read from the simulated hardware.

        The agents' reported caps would not do: they include the watts reserved for fans and CPUs,
        which meter noise can raise.
        """
        machines = (Store(rack.machine_path(name)).read() for name in (old, new))
        return sum(gpu.limit_requested_watts for machine in machines for gpu in machine.gpus)

    held = gpu_limits()
    for _ in range(int(HOLD_SECONDS_MAX) + 15):
        time.sleep(1)
        assert gpu_limits() <= held + 18

    rack.configure(new, enabled=False)
    wait_until(lambda: gpu_limits() > held + 100, seconds=150, why="disabling releases the cut")


def test_silent_devices_block_neither_scrapes_nor_shutdown(tmp_path):
    with (
        socket.create_server(("127.0.0.1", 0)) as tcp,
        socket.socket(type=socket.SOCK_DGRAM) as udp,
    ):
        udp.bind(("127.0.0.1", 0))
        udp.settimeout(30)
        queries = {"preset": "apc"}, {"oids": "1.3.6.1"}, {"preset": "apc", "username": "u"}
        tables = [table("snmp", udp.getsockname()[1], **keys) for keys in queries]
        tables += [
            table(one, tcp.getsockname()[1]) for one in ("redfish", "modbus", "mqtt", "dnp3")
        ]
        hung = {"role": "sensor", "timeout": "10m"}
        (tmp_path / "esnode.toml").write_text(
            config_text(*(one | hung | {"id": f"m{at}"} for at, one in enumerate(tables)))
        )
        with running_agent(tmp_path, "--enable-gpu=false") as agent:
            for _ in queries:
                udp.recv(1500)
            meters = agent.get("/v1/power").json()["meters"]
            assert [meter["state"] for meter in meters] == ["pending"] * len(tables)
            agent.end()
            assert agent.process.returncode == 0


def test_a_standalone_node_exports_its_bmc_and_pue_and_no_secret(tmp_path):
    tree = bmc(a=("RackMount", {"EnvironmentMetrics": reading(800)})) | {"Mains": reading(1000)}
    with redfish_service(tree, f"esnode:{SECRET}") as service:
        login = table("redfish", 0, target=service.url, username="esnode", password=SECRET)
        (tmp_path / "esnode.toml").write_text(
            config_text(
                login | {"id": "bmc", "role": "node"},
                login | {"id": "mains", "role": "facility", "path": "/redfish/v1/Mains"},
                login | {"id": "denied", "role": "sensor", "password": "hunter2-wrong"},
                login | {"id": "other", "role": "facility", "nodes": ["another-node"]},
                {"protocol": "bacnet", "id": "old", "params": {"password": SECRET}},
            )
        )
        with running_agent(tmp_path, "--log-level=debug", "--enable-gpu=false") as agent:
            wait_until(lambda: agent.value("esnode_pue_ratio") == 1.25, seconds=60, why="PUE")
            wait_until(
                lambda: sorted(agent.samples("esnode_meter_up").values()) == [0, 0, 1, 1],
                seconds=60,
                why="up",
            )
            wait_until(
                lambda: agent.samples("esnode_node_power_watts") == {'{source="meter"}': 800},
                seconds=30,
                why="the metered draw",
            )
            shown = [agent.get(path).text for path in ("/status", "/v1/power", "/metrics")]
            for words in (("config", "show", "--json"), ("diagnostics",), ("power", "status")):
                done = run_esnode(tmp_path, *words, f"--state-dir={agent.state_dir}")
                shown.append(done.stdout + done.stderr)
            assert re.search(r"PUE +1\.25", shown[-1])
            agent.end()
            assert agent.process.returncode == 0
            assert "hunter2" not in "".join(shown) + agent.log_path.read_text()


EXIT_WHILE_LOADING = """
import gc, threading, time
from esnode.config.meters import parse_meters
from esnode.drivers.meters.base import tls_context

(meter,), _ = parse_meters([{"id": "a", "protocol": "mqtt", "target": "mqtts://127.0.0.1"}])
loaded = threading.Event()

def load():
    while tls_context(meter.options.tls):
        loaded.set()
        time.sleep(0.001)

for _ in range(8):
    threading.Thread(target=load, daemon=True).start()
loaded.wait()
time.sleep(0.1)
gc.freeze()  # as the command does, which shortens the exit
"""


@pytest.mark.slow
def test_an_exit_while_a_poll_loads_certificates_is_clean():
    for _ in range(3):
        subprocess.run([sys.executable, "-c", EXIT_WHILE_LOADING], check=True, timeout=60)
