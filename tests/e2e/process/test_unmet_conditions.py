"""If a rack does not meet a precondition of the power guarantee, every status command says so.

Also tests the marker file, which keeps a node capped if it loses its state directory. The agents
are real.
"""

import json
import shutil
import signal
import subprocess
from contextlib import ExitStack, contextmanager

import pytest

from tests.support.fakes.nvml_library.library import NvmlLibrary, uuid_of
from tests.support.harness.agent.agents import (
    clean_environment,
    esnode_command,
    eventually,
    needs_root,
    private_mounts,
    run_esnode,
    running_agent,
    wait_until,
)
from tests.support.harness.power.power_racks import PowerRack

pytestmark = pytest.mark.process

PEER, NODE = "gpu-01", "gpu-02"
LOWEST, DEFAULT = [200, 200], [700, 700]
NOT_SUPPORTED = 3
LIMIT_CALLS = (
    "nvmlDeviceGetEnforcedPowerLimit",
    "nvmlDeviceGetPowerManagementLimit",
    "nvmlDeviceGetPowerManagementDefaultLimit",
    "nvmlDeviceGetPowerManagementLimitConstraints",
    "nvmlDeviceSetPowerManagementLimit",
)


@pytest.fixture
def rack(tmp_path):
    with ExitStack() as stack:
        yield PowerRack(tmp_path, stack, (PEER, NODE), ("--scrape-interval=1s",), is_apart=True)


def run(rack, line, **options):
    """Return a command's output without its line breaks."""
    return " ".join(rack.run(*line.split(), with_stderr=True, **options).split())


def wait_for_text(rack, line, text):
    def check():
        assert text in run(rack, line)

    eventually(check)


def markers(rack, name):
    return list(rack.folder.glob(f"{name}-state-budget/*.json"))


def wait_for_node(rack, *, is_open, limits):
    def check():
        power = rack.power(NODE)
        assert power["gate"]["is_open"] is is_open
        assert [device["limit_watts"] for device in power["devices"]] == limits

    eventually(check)


def restart(rack, **settings):
    rack.agents.pop(NODE).end()
    rack.start(NODE, **settings)


def power_off_and_lose_state(rack):
    rack.agents.pop(NODE).end(signal.SIGKILL)
    shutil.rmtree(rack.state_dir(NODE))
    run_esnode(rack.folder, "simulated", "reboot", "--path", str(rack.machine_path(NODE)))


def join(rack, rack_name):
    token = rack.folder / "token"
    token.write_text(rack.run("cluster", "invite", "--rack", rack_name))
    rack.run("cluster", "join", "--name", "reborn", "--token-file", str(token), on=NODE)


def unmet(rack, name=PEER):
    (domain,) = rack.power(name)["currencies"]
    return {one["kind"]: one["nodes"] for one in domain["unmet_conditions"]}


@pytest.mark.slow
def test_blank_node_fails_closed_until_an_operator_deletes_its_marker(rack):
    rack.form()
    assert not list(rack.folder.glob("*-budget"))
    rack.create_budget()
    assert unmet(rack) == {}
    power_off_and_lose_state(rack)

    rack.start(NODE)

    wait_for_node(rack, is_open=False, limits=LOWEST)
    (marker,) = markers(rack, NODE)
    assert f"delete {marker}" in run(rack, "power gate --timeout 1s", on=NODE, code=1)
    marker.unlink()
    wait_for_node(rack, is_open=True, limits=DEFAULT)
    assert markers(rack, PEER)


@pytest.mark.slow
def test_removal_releases_a_node_that_was_down_and_lost_its_state(rack):
    rack.form()
    rack.create_budget()
    power_off_and_lose_state(rack)
    wait_until(lambda: rack.power(PEER)["currencies"][0]["absent_nodes"], seconds=30, why="down")
    run(rack, "power budget remove r01 --yes")
    wait_until(lambda: not markers(rack, PEER), seconds=30, why="the peer is released")

    rack.start(NODE)
    wait_for_node(rack, is_open=False, limits=LOWEST)
    join(rack, "r01")

    wait_for_node(rack, is_open=True, limits=DEFAULT)
    assert not markers(rack, NODE)


@pytest.mark.slow
def test_node_that_moves_to_another_rack_is_released_by_its_retirement(rack):
    rack.form()
    rack.create_budget()
    power_off_and_lose_state(rack)
    rack.start(NODE)
    join(rack, "r02")
    wait_until(
        lambda: "none is known for r02" in rack.power(NODE)["gate"]["reason"],
        seconds=30,
        why="the node has joined",
    )
    wait_for_node(rack, is_open=False, limits=LOWEST)

    def is_failed():
        nodes = rack.agents[PEER].get("/v1/cluster").json()["nodes"]
        return any(node["state"] == "failed" for node in nodes)

    wait_until(is_failed, seconds=60, why="the old identity has failed")
    run(rack, f"power retire {NODE} --powered-off --yes")

    wait_for_node(rack, is_open=True, limits=DEFAULT)
    assert not markers(rack, NODE)


@pytest.mark.slow
def test_removal_is_refused_while_the_setting_would_hold_a_node(rack):
    rack.form()
    rack.create_budget()
    restart(rack, ESNODE_POWER_BUDGET_RACKS="r01")
    wait_until(lambda: True in rack.power(PEER)["requires_budget"].values(), seconds=30, why="set")
    refusal = f"power_budget_racks would keep {NODE} at the lowest"

    assert refusal in run(rack, "power budget remove r01 --yes", code=1)
    rack.agents.pop(NODE).end()
    assert refusal in run(rack, "power budget remove r01 --yes", code=1)

    config = rack.folder / "node.toml"
    for value in ("r01", ""):  # the refusal's own advice
        words = "config", "set", f"power_budget_racks={value}", f"--config={config}"
        assert run_esnode(rack.folder, *words).returncode == 0
    rack.start(NODE, ESNODE_CONFIG=str(config))
    wait_for_text(rack, "power budget remove r01 --dry-run", "REMOVE BUDGET")
    assert "power_budget_racks" not in run(rack, "power budget remove r01 --yes")
    wait_for_node(rack, is_open=True, limits=DEFAULT)


@pytest.mark.slow
def test_removal_names_a_node_whose_gpus_stay_capped(rack):
    rack.form()
    for name in rack.names:
        rack.load(name, 1.0)
    rack.create_budget()
    fault = "simulated", "fault", "all"
    run_esnode(rack.folder, *fault, "refuse-limit", "--path", str(rack.machine_path(NODE)))

    shown = run(rack, "power budget remove r01 --yes --wait 10s", code=1)

    assert "a node may still be capped" in shown
    assert NODE in shown.rpartition("waiting for")[2]

    run_esnode(rack.folder, *fault, "clear", "--path", str(rack.machine_path(NODE)))
    wait_for_node(rack, is_open=True, limits=DEFAULT)


@pytest.mark.slow
def test_risks_are_notices_in_every_view(rack):
    (rack.folder / f"{NODE}-state-budget").touch()  # no folder can be made here
    rack.form()
    restart(rack, ESNODE_POWER_BUDGET_RACKS="r1")
    site = rack.folder / "site.toml"
    site.write_text('[racks.r01]\nbudget = "4kW"\n')
    forgets, mistyped = f"{NODE}: would start uncapped", f"{NODE}: power_budget_racks is set, but"

    def check_previews():
        for command in ("power budget set r01 4kW --dry-run", f"power site plan {site}"):
            shown = run_esnode(rack.folder, *command.split(), f"--state-dir={rack.state_dir(PEER)}")
            text = " ".join((shown.stdout + shown.stderr).split())
            assert forgets in text
            assert f"{mistyped} does not name this rack (it names r1)" in text

    eventually(check_previews)
    rack.create_budget()

    def check_views():
        assert unmet(rack) == {"forgets_budget": [NODE], "budget_racks_mismatch": [NODE]}
        for command in ("power status", "cluster status", "cluster alerts"):
            text = run(rack, command)  # exits with 0
            assert forgets in text
            assert mistyped in text
            assert "power_budget_racks=r01" in text

    eventually(check_views)
    labels = 'currency="rack:r01",kind="forgets_budget",severity="info"'
    assert (
        f"esnode_rack_power_unmet_condition{{{labels}}} 1" in rack.agents[PEER].get("/metrics").text
    )


@pytest.mark.slow
def test_join_and_another_rack_see_a_nodes_risk(tmp_path):
    other = "gpu-03"
    with ExitStack() as stack:
        rack = PowerRack(tmp_path, stack, (PEER, other), is_apart=True)
        rack.form({other: "r02"})
        run(rack, "power budget set r01 5kW --yes")
        (tmp_path / f"{NODE}-state-budget").touch()
        rack.start(NODE)
        join(rack, "r01")
        wait_until(lambda: unmet(rack).get("no_slot") == ["reborn"], seconds=30, why="no slot")

        wait_for_text(rack, "power join reborn --slot u02 --dry-run", "reborn: would start")
        run(rack, "power join reborn --slot u02 --yes")

        def check_other_rack():
            alerts = json.loads(rack.run("cluster", "alerts", "--json", on=other))["alerts"]
            (alert,) = (one for one in alerts if one["code"] == "rack-condition-unmet")
            assert (alert["rack"], alert["severity"]) == ("r01", "info")
            assert alert["message"].startswith("guarantee at risk on reborn: would start uncapped")

        eventually(check_other_rack)


@pytest.mark.slow
def test_node_that_the_setting_holds_is_named_with_the_right_advice(rack):
    rack.form()
    rack.create_budget()
    run(rack, "power budget remove r01 --yes")
    wait_for_node(rack, is_open=True, limits=DEFAULT)
    rack.run("job", "submit", "--name=train", "--gpus=2", "--", "sleep", "600", on=NODE)
    try:
        restart(rack, ESNODE_POWER_BUDGET_RACKS="r01")
        wait_for_node(rack, is_open=False, limits=LOWEST)

        def check():
            shown = run(rack, "cluster status", code=1)
            assert f"{NODE}: The power gate is closed: power_budget_racks names r01" in shown
            assert "take the rack out of that setting and restart the agent" in shown

        eventually(check)
        assert "by a power budget" not in run(rack, "why train", on=NODE)
    finally:
        run(rack, "job cancel train", on=NODE)


@needs_root
@pytest.mark.slow
def test_root_agent_fails_closed_while_its_state_disk_is_not_mounted(tmp_path):
    nvml = NvmlLibrary(tmp_path)
    for name in ("var-lib", "disk", "empty", "sys/class"):
        (tmp_path / name).mkdir(parents=True)
    environment = nvml.environment | {
        "ESNODE_STATE_DIR": "/mnt/esnode",
        "ESNODE_SYSFS_PATH": str(tmp_path / "sys"),
        "ESNODE_CLUSTER_BIND": "127.0.0.1:0",
        "ESNODE_ENABLE_IPMI": "false",
    }

    def machine(disk):
        binds = (("var-lib", "/var/lib"), (disk, "/mnt"))
        return private_mounts(" && ".join(f"mount --bind '{tmp_path / a}' {b}" for a, b in binds))

    def esnode(line, disk="disk"):
        words = line.split()
        return run_esnode(tmp_path, *words, timeout_seconds=90, within=machine(disk), **environment)

    @contextmanager
    def agent(disk):
        command = [*machine(disk), *esnode_command("agent", "--listen-address=127.0.0.1:0")]
        variables = clean_environment(tmp_path, **environment)
        with subprocess.Popen(command, env=variables, cwd=tmp_path) as process:
            try:
                yield
            finally:
                process.terminate()

    esnode("cluster init lab --name n1")
    with agent("disk"):
        assert esnode("power gate").returncode == 0
        assert esnode("power budget set r01 5kW --yes").returncode == 0
    assert len(list((tmp_path / "var-lib/esnode-budget").iterdir())) == 1

    with agent("empty"):
        wait_until(lambda: nvml.limits_watts() == LOWEST, seconds=60, why="the lowest limits")
        assert "delete /var/lib/esnode-budget/" in esnode("power gate --timeout 1s", "empty").stderr

    with agent("disk"):
        assert esnode("power gate").returncode == 0
        wait_until(lambda: nvml.limits_watts() == DEFAULT, seconds=60, why="the ample budget")


@pytest.mark.slow
@needs_root
@pytest.mark.parametrize("lacks_limits", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_preview_of_a_machine_with_a_display_card(tmp_path, lacks_limits):
    nvml = NvmlLibrary(tmp_path, gpu_count=3)
    for gpu in (1, 2):
        nvml.set_load(gpu, 690, is_throttled=False)
    for call in ("nvmlDeviceGetPowerUsage", "nvmlDeviceGetFieldValues"):
        nvml.fail(call, NOT_SUPPORTED, gpu=0)
    for call in ("nvmlDeviceGetTotalEnergyConsumption", *(LIMIT_CALLS if lacks_limits else ())):
        nvml.fail(call, NOT_SUPPORTED, gpu=0)
    (tmp_path / "sys/class").mkdir(parents=True)
    environment = nvml.environment | {
        "ESNODE_STATE_DIR": str(tmp_path / "agent-state"),
        "ESNODE_SYSFS_PATH": str(tmp_path / "sys"),
        "ESNODE_CLUSTER_BIND": "127.0.0.1:0",
        "ESNODE_ENABLE_IPMI": "false",
    }

    def esnode(line):
        done = run_esnode(tmp_path, *line.split(), timeout_seconds=90, **environment)
        return done.returncode, " ".join((done.stdout + done.stderr).split())

    def check_preview(*parts):
        _, shown = esnode("power budget set r01 5kW --dry-run")
        assert [part for part in parts if part not in shown] == [], shown
        return shown

    esnode("cluster init lab --name n1")
    if lacks_limits:
        with running_agent(tmp_path, **environment):
            parts = "would NOT be enforced", "GPU 0, NVIDIA H100", "set power_rest_watts"
            eventually(lambda: check_preview(*parts))
            shown = check_preview(*parts)
            assert "SLOWDOWN" not in shown
            assert uuid_of(0) not in shown
        environment["ESNODE_POWER_REST_WATTS"] = "900"
    with running_agent(tmp_path, **environment):
        counted = "present load 693 W 0%", "reports no draw, and counts at its limit"
        parts = ("present load 690 W 0%",) if lacks_limits else counted
        eventually(lambda: check_preview(*parts))
        assert esnode("power budget set r01 5kW --yes")[0] == 0
        assert esnode("power gate")[0] == 0
        assert nvml.limits_watts()[1:] == DEFAULT


@needs_root
def test_preview_warns_of_a_meter_above_the_reserve(tmp_path):
    nvml = NvmlLibrary(tmp_path, gpu_count=2)
    meter = tmp_path / "sys/class/hwmon/hwmon0/device"
    meter.mkdir(parents=True)
    (meter / "name").write_text("power_meter\n")
    (meter / "power1_average").write_text(f"{900 * 10**6}\n")
    environment = nvml.environment | {
        "ESNODE_STATE_DIR": str(tmp_path / "agent-state"),
        "ESNODE_SYSFS_PATH": str(tmp_path / "sys"),
        "ESNODE_CLUSTER_BIND": "127.0.0.1:0",
        "ESNODE_ENABLE_IPMI": "false",
        "ESNODE_POWER_REST_WATTS": "500",
    }

    def esnode(line):
        done = run_esnode(tmp_path, *line.split(), timeout_seconds=90, **environment)
        return " ".join((done.stdout + done.stderr).split())

    def check_preview():
        shown = esnode("power budget set r01 5kW --dry-run")
        assert "the node may exceed its cap" in shown
        assert "the meter suggests about 900 W for the whole node" in shown

    esnode("cluster init lab --name n1")
    with running_agent(tmp_path, **environment):
        eventually(check_preview)


@pytest.mark.slow
@needs_root
def test_budget_keeps_persistence_mode_on_until_it_is_removed(tmp_path):
    """The agent keeps NVIDIA's persistence mode on while its node has a budget.

    Ubuntu's nvidia-persistenced leaves the mode off at every boot.
    """
    nvml = NvmlLibrary(tmp_path, gpu_count=1)
    nvml.change({"persistence_mode": 0}, gpu=0)
    (tmp_path / "sys/class").mkdir(parents=True)
    environment = nvml.environment | {
        "ESNODE_STATE_DIR": str(tmp_path / "agent-state"),
        "ESNODE_SYSFS_PATH": str(tmp_path / "sys"),
        "ESNODE_CLUSTER_BIND": "127.0.0.1:0",
        "ESNODE_ENABLE_IPMI": "false",
        "ESNODE_SCRAPE_INTERVAL": "1s",
    }

    def succeed(line):
        done = run_esnode(tmp_path, *line.split(), timeout_seconds=90, **environment)
        assert done.returncode == 0, done.stdout + done.stderr
        assert "persistence mode" not in done.stdout + done.stderr

    def wait_for_mode(mode):
        wait_until(lambda: nvml.read("gpu.0.persistence_mode") == mode, seconds=60, why=mode)

    succeed("cluster init lab --name n1")
    with running_agent(tmp_path, **environment):
        eventually(lambda: succeed("power budget set r01 5kW --dry-run"))
        assert nvml.read("gpu.0.persistence_mode") == "0"
        succeed("power budget set r01 5kW --yes")
        wait_for_mode("1")
        eventually(lambda: succeed("power status"))
        succeed("power budget remove r01 --yes")
        wait_for_mode("0")
