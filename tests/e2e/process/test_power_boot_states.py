"""A node of a rack with a budget boots with a fault, such as a full or unreadable state directory.

Its GPUs must stay capped, as `docs/power-safety.md` describes. The tests read the limits from the
simulated hardware.
"""

import json
import shutil
import signal
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import httpx
import psutil
import pytest
import trustme

from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import (
    needs_root,
    private_mounts,
    run_esnode,
    running_agent,
    started_agent,
    wait_until,
)
from tests.support.harness.power.power_racks import PowerRack, boottime_seconds

pytestmark = pytest.mark.process

PEER, NODE = "gpu-01", "gpu-02"
YEAR_SECONDS = 365 * 86400
DRIVER_NOT_LOADED = 9


@pytest.fixture
def rack(tmp_path: Path) -> Iterator[PowerRack]:
    """A rack with a budget, in which NODE has rebooted and its agent has yet to start."""
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, (PEER, NODE), ("--scrape-interval=1s",), is_apart=True)
        rack.form()
        rack.create_budget()
        heads = rack.state_dir(NODE) / "heads"
        wait_until(heads.exists, seconds=30, why="the peer's address is stored")
        settings = rack.state_dir(NODE) / "last-valid-config.json"
        wait_until(settings.exists, seconds=30, why="the configuration is stored")
        rack.agents.pop(NODE).end(signal.SIGKILL)
        simulate(rack, "reboot")
        yield rack


def simulate(rack: PowerRack, *words: str) -> None:
    done = run_esnode(rack.folder, "simulated", *words, "--path", str(rack.machine_path(NODE)))
    assert done.returncode == 0, done.stderr


def slot(rack: PowerRack) -> dict[str, Any]:
    """Return the power status of `NODE` as its peer sees it.

    It includes the rack's grade (A, B or C), which says how well the budget is enforced.
    """
    (domain,) = rack.power(PEER)["currencies"]
    return {"grade": domain["grade"], **domain["slots"][1]}


def is_lowest(rack: PowerRack) -> bool:
    devices = rack.power(NODE)["devices"]
    return bool(devices) and all(d["limit_watts"] == d["minimum_watts"] for d in devices)


def wait_within_budget(rack: PowerRack) -> None:
    def is_within() -> bool:
        rack.since_seconds = boottime_seconds() - 1
        verdict = rack.budget_checker().conclude()
        return verdict.instants > 0 and verdict.violation_count == 0

    wait_until(is_within, seconds=30, why="the hardware's limits fit the budget")


def assert_fails_closed(rack: PowerRack, reason: str) -> None:
    wait_until(lambda: reason in rack.power(NODE)["gate"]["reason"], seconds=30, why=reason)
    wait_within_budget(rack)
    assert reason in rack.run("power", "gate", "--timeout=5s", on=NODE, code=1, with_stderr=True)


def wait_reported(rack: PowerRack, reason: str) -> None:
    wait_until(lambda: reason in slot(rack)["why"], seconds=40, why="the peer has the reason")
    assert (slot(rack)["grade"], slot(rack)["state"]) == ("C", "missing")


def wait_recovered(rack: PowerRack) -> None:
    rack.run("power", "gate", "--timeout=40s", on=NODE)
    wait_until(lambda: slot(rack)["state"] == "enforcing", seconds=30, why="the peer agrees")
    wait_within_budget(rack)


def in_mounts_of(rack: PowerRack, *command: str) -> None:
    mounts = f"--mount=/proc/{rack.agents[NODE].pid}/ns/mnt"
    subprocess.run(["nsenter", mounts, *command], check=True)


@pytest.mark.slow
@needs_root
def test_read_only_state_fails_closed_tells_peers_and_recovers(rack: PowerRack) -> None:
    state = rack.state_dir(NODE)
    rack.within[NODE] = private_mounts(f"mount --bind -o ro '{state}' '{state}'")
    rack.start(NODE)

    assert_fails_closed(rack, "Read-only file system")
    wait_until(lambda: is_lowest(rack), seconds=30, why="the lowest limits")
    wait_reported(rack, "Read-only file system")

    in_mounts_of(rack, "mount", "-o", "remount,bind,rw", str(state))
    wait_recovered(rack)


@needs_root
@pytest.mark.slow
def test_full_disk_fails_closed_tells_peers_and_recovers(rack: PowerRack) -> None:
    from tests.soak import disks

    if reason := disks.why_unavailable(rack.folder):
        pytest.skip(reason)
    state, image, copy = rack.state_dir(NODE), rack.folder / "disk.img", rack.folder / "copy"
    disks.make_image(image)
    state.rename(copy)
    state.mkdir()
    # The reserved blocks are filled too, so the agent cannot reuse the few that it frees.
    subprocess.run(["tune2fs", "-m", "20", image], check=True, capture_output=True)
    rack.within[NODE] = (
        *private_mounts(
            f"mount -o loop '{image}' '{state}' && cp -a '{copy}/.' '{state}' && "
            f"! dd if=/dev/zero of='{state}/fill' bs=1k 2>/dev/null && "
            f"mount -o remount,resuid=65534 '{state}'"
        ),
        *("setpriv", "--bounding-set=-sys_resource"),
    )
    rack.start(NODE)

    wait_until(lambda: "No space" in slot(rack)["why"], seconds=40, why="the peer has the reason")
    assert_fails_closed(rack, "No space left on device")

    in_mounts_of(rack, "rm", str(state / "fill"))
    wait_recovered(rack)


@pytest.mark.slow
def test_node_is_capped_although_another_program_holds_its_port(rack: PowerRack) -> None:
    with socket.create_server(("127.0.0.1", 0)) as holder:
        port = holder.getsockname()[1]
        agent = rack.start(NODE, listen=f"127.0.0.1:{port}")

        wait_until(lambda: rack.power(NODE)["gate"]["is_open"], seconds=60, why="the cap is set")
        wait_within_budget(rack)
        status = " ".join(rack.run("power", "status", on=NODE, code=1).split())
        assert f"metrics and the web view are unavailable: listen_address: port {port}" in status
        for command in ("status", "diagnostics"):
            output = " ".join(rack.run(command, on=NODE, code=1).split())
            assert f"listen_address: port {port}" in output
        peer = (f"--state-dir={rack.state_dir(PEER)}", "cluster", "alerts", "--json")
        wait_until(
            lambda: "http-unavailable" in run_esnode(rack.folder, *peer).stdout,
            seconds=30,
            why="the peer's alert",
        )

    wait_until(lambda: "listen_address_bound" in agent.log_path.read_text(), seconds=30, why="bind")
    assert httpx.get(f"http://127.0.0.1:{port}/healthz", trust_env=False).status_code == 200
    words = (f"--state-dir={rack.state_dir(NODE)}", "power", "status")
    wait_until(lambda: run_esnode(rack.folder, *words).returncode == 0, seconds=30, why="no alarm")


@pytest.mark.slow
def test_node_is_capped_although_its_tls_certificate_is_missing(rack: PowerRack) -> None:
    pem = rack.folder / "tls.pem"
    agent = rack.start(NODE, ESNODE_TLS_CERTIFICATE_PATH=str(pem), ESNODE_TLS_KEY_PATH=str(pem))

    wait_until(lambda: rack.power(NODE)["gate"]["is_open"], seconds=60, why="the cap is set")
    wait_within_budget(rack)
    status = " ".join(rack.run("power", "status", on=NODE, code=1).split())
    assert "metrics and the web view are unavailable: tls_certificate_path" in status
    (temporary_url,) = agent.events("agent_started")[0]["addresses"]
    assert temporary_url.startswith("http://127.0.0.1:")

    authority = trustme.CA()
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    agent.wait_for_event("listen_address_bound", seconds=30)
    (url,) = agent.events("listen_address_bound")[0]["addresses"]
    context = ssl.create_default_context(cadata=authority.cert_pem.bytes().decode())
    assert url.startswith("https://")
    assert httpx.get(f"{url}/healthz", verify=context, trust_env=False).status_code == 200

    def is_closed() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", httpx.URL(temporary_url).port)) != 0

    wait_until(is_closed, seconds=30, why="plain HTTP has ended")


@needs_root
@pytest.mark.slow
def test_unreadable_state_fails_closed_and_recovers(rack: PowerRack) -> None:
    rack.state_dir(NODE).chmod(0)
    rack.start(NODE, within=("setpriv", "--bounding-set=-dac_override,-dac_read_search"))

    assert_fails_closed(rack, "Permission denied")
    wait_until(lambda: is_lowest(rack), seconds=30, why="the lowest limits")
    wait_until(lambda: slot(rack)["state"] == "silent", seconds=30, why="the peer notices")
    assert slot(rack)["grade"] == "B"

    rack.state_dir(NODE).chmod(0o711)
    wait_recovered(rack)


@pytest.mark.slow
def test_missing_state_fails_closed_if_a_budget_is_required(rack: PowerRack) -> None:
    shutil.rmtree(rack.state_dir(NODE))
    rack.start(NODE, ESNODE_POWER_BUDGET_RACKS="R01")

    assert_fails_closed(rack, "this node is in no cluster")
    wait_until(lambda: is_lowest(rack), seconds=30, why="the lowest limits")


@pytest.mark.slow
@pytest.mark.parametrize("years", [-20, 20])
def test_wrong_clock_restores_the_cap(rack: PowerRack, years: int) -> None:
    shim = rack.folder / "shim"
    shim.mkdir()
    (shim / "sitecustomize.py").write_text(
        f"import time\nreal = time.time\ntime.time = lambda: real() + {years * YEAR_SECONDS}\n"
    )
    rack.start(NODE, PYTHONPATH=f"{shim}:{Path(__file__).parents[3]}")

    rack.run("power", "gate", "--timeout=40s", on=NODE)
    wait_within_budget(rack)


@pytest.mark.slow
def test_unreachable_peers_do_not_delay_the_cap(rack: PowerRack) -> None:
    rack.agents.pop(PEER).end(signal.SIGKILL)
    rack.start(NODE)

    rack.run("power", "gate", "--timeout=40s", on=NODE)
    wait_within_budget(rack)


@pytest.mark.slow
def test_unavailable_cluster_port_does_not_delay_the_cap(rack: PowerRack) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        flags = (*rack.flags_of(NODE), f"--cluster-bind=127.0.0.1:{taken.getsockname()[1]}")
        with running_agent(rack.folder, *flags, name=NODE):
            rack.run("power", "gate", "--timeout=40s", on=NODE)
            wait_within_budget(rack)


@pytest.mark.slow
def test_absent_helper_closes_the_gate_and_tells_peers(rack: PowerRack) -> None:
    rack.start(NODE, ESNODE_POWER_HELPER_SOCKET=str(rack.folder / "helper.sock"))

    wait_reported(rack, "cannot connect to the power helper")
    assert "power helper" in rack.run(
        "power", "gate", "--timeout=1s", on=NODE, code=1, with_stderr=True
    )


# Long, but every run checks that caps never exceed the budget.
def test_refused_limit_after_a_reboot_lowers_the_grade_until_it_clears(rack: PowerRack) -> None:
    simulate(rack, "fault", "all", "refuse-limit")
    rack.start(NODE)
    wait_reported(rack, "refused a lower power limit")

    simulate(rack, "fault", "all", "clear")
    wait_recovered(rack)


@pytest.mark.slow
def test_stalled_driver_closes_the_gate_until_it_answers(rack):
    rack.start(NODE)
    wait_recovered(rack)
    simulate(rack, "fault", "all", "hang")
    assert_fails_closed(rack, "driver is busy")

    simulate(rack, "fault", "all", "clear")
    wait_recovered(rack)
    assert not rack.power(NODE)["cap"]["is_refusing"]


@pytest.mark.slow
def test_node_stops_refusing_once_the_fault_clears(rack):
    rack.start(NODE)
    wait_recovered(rack)
    for fault in ("refuse-limit", "forget-limit"):
        simulate(rack, "fault", "all", fault)
    wait_until(lambda: rack.power(NODE)["cap"]["is_refusing"], seconds=90, why="it refuses")

    simulate(rack, "fault", "all", "clear")
    wait_until(lambda: not rack.power(NODE)["cap"]["is_refusing"], seconds=30, why="it recovers")
    wait_recovered(rack)


@pytest.mark.slow
def test_one_hung_gpu_is_a_fixed_load_until_it_answers(rack):
    def is_lost():
        return "gpu_lost" in {finding["kind"] for finding in rack.power(NODE)["findings"]}

    rack.start(NODE)
    wait_recovered(rack)
    simulate(rack, "fault", "0", "hang")
    wait_until(is_lost, seconds=90, why="the GPU counts at its maximum")
    wait_until(lambda: rack.power(NODE)["gate"]["is_open"], seconds=60, why="the others work")

    simulate(rack, "fault", "all", "clear")
    wait_until(lambda: not is_lost(), seconds=60, why="the GPU answers")
    wait_until(lambda: not rack.power(NODE)["cap"]["is_refusing"], seconds=30, why="it recovers")
    wait_recovered(rack)


def write_machine(sysfs: Path, gpu_count: int) -> Path:
    """Write NVIDIA GPUs and one CPU package; return the package's limit file."""
    for gpu in range(gpu_count):
        address = f"0000:{gpu + 1:02x}:00.0"
        (folder := sysfs / "bus/pci/devices" / address).mkdir(parents=True)
        (folder / "uevent").write_text(
            f"DRIVER=nvidia\nPCI_CLASS=30200\nPCI_ID=10DE:2330\nPCI_SLOT_NAME={address}\n"
        )
    (zone := sysfs / "class/powercap/intel-rapl:0").mkdir(parents=True)
    for name, value in {
        "name": "package-0", "enabled": 1, "constraint_0_name": "long_term",
        "constraint_0_max_power_uw": 300_000_000, "constraint_0_power_limit_uw": 300_000_000,
    }.items():  # fmt: skip
        (zone / name).write_text(f"{value}\n")
    return zone / "constraint_0_power_limit_uw"


@pytest.mark.slow
@needs_root
@pytest.mark.parametrize(
    ("state", "reason"),
    [
        ("no driver", "NVML does not list it"),
        pytest.param("one GPU unlisted", "0000:08:00.0", marks=pytest.mark.slow),
        pytest.param("one GPU lost", "0000:08:00.0|not responding", marks=pytest.mark.slow),
        pytest.param("one GPU off the bus", "only 7 of this node's 8", marks=pytest.mark.slow),
    ],
)
def test_unbounded_gpu_closes_the_gate_until_it_appears(
    tmp_path: Path, state: str, reason: str
) -> None:
    nvml, cpu_limit = NvmlLibrary(tmp_path, gpu_count=8), write_machine(tmp_path / "sys", 8)
    environment = nvml.environment | {
        "ESNODE_STATE_DIR": str(tmp_path / "agent-state"),
        "ESNODE_SYSFS_PATH": str(tmp_path / "sys"),
        "ESNODE_CLUSTER_BIND": "127.0.0.1:0",
        "ESNODE_ENABLE_IPMI": "false",
    }

    def esnode(words: str, code: int = 0) -> str:
        done = run_esnode(tmp_path, *words.split(), timeout_seconds=90, **environment)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    esnode("cluster init lab --name n1")
    with running_agent(tmp_path, **environment):
        esnode("power budget set r01 8kW --yes")
        esnode("power gate")
        ranges_file = tmp_path / "agent-state/power/gpu-ranges.json"
        wait_until(ranges_file.exists, seconds=30, why="the GPUs' ranges are stored")
    if state == "no driver":
        nvml.fail("nvmlInit_v2", DRIVER_NOT_LOADED)
    elif state == "one GPU lost":
        nvml.lose(7)
    else:
        nvml.bind(*range(7))
    if state == "one GPU off the bus":
        shutil.rmtree(tmp_path / "sys/bus/pci/devices/0000:08:00.0")

    if state != "no driver":  # within the boot, the GPU's range is known
        with running_agent(tmp_path, **environment):
            esnode("power gate")
    stored = json.loads(ranges_file.read_text())
    stored["data"]["boot_id"] = "an earlier boot"
    ranges_file.write_text(json.dumps(stored))
    with running_agent(tmp_path, **environment) as agent:

        def is_closed() -> bool:
            said = agent.get("/v1/power").json()["gate"]["reason"]
            return any(part in said for part in reason.split("|"))

        wait_until(is_closed, seconds=30, why=reason)
        wait_until(lambda: int(cpu_limit.read_text()) <= 150e6, seconds=30, why="the CPU is lowest")
        assert "grade C" in esnode("power status", 1)

        nvml.fail("nvmlInit_v2", None)
        nvml.find(7)
        nvml.bind(*range(8))
        nvml.reload()
        esnode("power gate --timeout 40s")


@pytest.mark.slow
def test_recovered_node_that_boots_again_fails_closed(rack: PowerRack) -> None:
    wait_until(lambda: slot(rack)["state"] == "silent", seconds=60, why="the node is down")
    wait_until(
        lambda: (
            "failed"
            in [node["state"] for node in rack.agents[PEER].get("/v1/cluster").json()["nodes"]]
        ),
        seconds=60,
        why="the node is declared failed",
    )
    rack.run("cluster", "recover", NODE, "--powered-off", "--yes")

    rack.start(NODE)

    wait_until(
        lambda: "was retired" in rack.power(NODE)["gate"]["reason"],
        seconds=40,
        why="the gate is closed",
    )
    wait_until(
        lambda: 0 < rack.cap(NODE) <= rack.floor_watts, seconds=30, why="the cap is at the floor"
    )
    assert not rack.power(NODE)["gate"]["is_open"]


@pytest.mark.slow
@pytest.mark.parametrize("mistake", ['scrape_intervall = "5s"', "scrape_interval = 5 s"])
def test_node_is_capped_although_its_configuration_is_invalid(rack: PowerRack, mistake) -> None:
    (rack.folder / "broken.toml").write_text(mistake)

    rack.start(NODE, ESNODE_CONFIG="broken.toml")

    def is_mistake_reported():
        # One ready answer would let a rolling update continue with the next node.
        answer = rack.agents[NODE].get("/readyz?gate=1")
        assert answer.status == 503
        return answer.json()["status"] == "invalid-config"

    wait_until(is_mistake_reported, seconds=60, why="the readiness check names the mistake")
    wait_recovered(rack)
    assert is_mistake_reported()
    assert not is_lowest(rack)
    for command in ("status", "diagnostics"):
        output = " ".join(rack.run(command, on=NODE, code=1).split())
        assert "invalid, so the last valid one applies: broken.toml:1" in output
    assert (rack.state_dir(NODE) / "last-valid-config.json").stat().st_mode & 0o077 == 0


@pytest.mark.slow
def test_replaced_token_is_refused_although_the_configuration_is_invalid(rack: PowerRack) -> None:
    stored = rack.state_dir(NODE) / "last-valid-config.json"
    file = rack.folder / "token.toml"
    price = "energy_price_per_kilowatt_hour = 0.3\n"  # a decimal must be storable too
    file.write_text(f'{price}[orchestrator]\nenabled = true\ntoken = "leaked"\n')

    def is_accepted(token):
        url = f"http://127.0.0.1:{rack.agents[NODE].port}/orchestrator/metrics"
        headers = {"Authorization": f"Bearer {token}"}
        return httpx.get(url, headers=headers, trust_env=False).is_success

    rack.start(NODE, ESNODE_CONFIG=file.name)
    wait_until(
        lambda: "orchestrator" in stored.read_text(), seconds=30, why="the settings are stored"
    )
    assert is_accepted("leaked")
    assert "leaked" not in stored.read_text()
    rack.agents.pop(NODE).end(signal.SIGKILL)

    # The file of 0.12.0 holds the token.
    setting = '"orchestrator.enabled"'
    stored.write_text(
        stored.read_text().replace(setting, f'"orchestrator.token": "leaked", {setting}')
    )
    file.write_text('scrape_intervall = "5s"\n[orchestrator]\nenabled = true\ntoken = "new"\n')
    rack.start(NODE, ESNODE_CONFIG=file.name)
    wait_recovered(rack)

    assert not is_accepted("leaked")
    assert not is_accepted("new")
    assert "No token is accepted" in " ".join(rack.run("status", on=NODE, code=1).split())


def test_node_without_a_valid_configuration_holds_its_lowest_limits(rack: PowerRack) -> None:
    (rack.state_dir(NODE) / "last-valid-config.json").unlink()
    variables = {"ESNODE_SCRAPE_INTERVAL": "often"}

    with started_agent(rack.folder, *rack.flags_of(NODE), name=NODE, **variables) as agent:
        wait_within_budget(rack)
        gate = rack.run("power", "gate", "--timeout=1s", on=NODE, code=1, with_stderr=True)
        assert "the configuration is invalid: ESNODE_SCRAPE_INTERVAL" in gate
        assert "ESNODE_SCRAPE_INTERVAL" in rack.run("status", on=NODE, code=3, with_stderr=True)
        assert psutil.Process(agent.pid).net_connections("inet") == []
        agent.end()
        assert agent.process.returncode == 0

    rack.start(NODE)
    wait_recovered(rack)
    rack.load(NODE, 1.0)
    wait_until(lambda: not is_lowest(rack), seconds=30, why="the limits rise again")


@pytest.mark.slow
def test_node_that_was_shut_down_is_reported_once_its_machine_answers(rack: PowerRack) -> None:
    """On loopback, the port of a stopped agent is refused, like that of a reinstalled machine."""
    rack.start(NODE)
    wait_recovered(rack)
    rack.agents.pop(NODE).end(signal.SIGUSR1)

    def protection():
        return rack.power(PEER)["currencies"][0]["verdict"]["protection"]

    assert protection() == "enforced"
    wait_until(lambda: protection() == "partly_enforced", seconds=90, why="the verdict")
    assert "esnode cluster recover gpu-02" in " ".join(rack.run("power", "status", code=1).split())
