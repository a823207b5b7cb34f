"""`esnode power calibrate` with real agents on simulated hardware."""

import json
import os
import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack
from importlib.util import find_spec

import psutil
import pytest
import trio

from esnode.base.state_file import StateFile
from esnode.cli.power.self_test_load import SteeredLoad
from esnode.client import TIMEOUT_SECONDS
from esnode.drivers.simulated.machine import LimitSet
from esnode.drivers.simulated.parts import PARTS, SUPPLY_EFFICIENCY_RATIO
from esnode.drivers.simulated.store import Store
from esnode.power.calibration import torch_load as _torch_load
from tests.support.harness.agent.agents import (
    clean_environment,
    esnode_command,
    run_esnode,
    running_agent,
    wait_until,
)
from tests.support.harness.power.power_racks import NAMES, PowerRack

pytestmark = pytest.mark.process
ONE = NAMES[0]


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def calibrate(rack, stack, hold="20s"):
    state = f"--state-dir={rack.state_dir(ONE)}"
    load = shlex.join(esnode_command(state, "simulated", "load", "all", "1"))
    script = f"sleep 600 & echo $! > load.pid; {load}; wait"
    wait_until(lambda: "pass --yes" in refusal(rack), seconds=60, why="the node is ready")
    process = subprocess.Popen(
        esnode_command(
            state,
            "power",
            "calibrate",
            "--yes",
            "--json",
            f"--hold={hold}",
            "--",
            "sh",
            "-c",
            script,
        ),
        cwd=rack.folder,
        env=clean_environment(rack.folder),
        stdout=subprocess.PIPE,
    )
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


def refusal(rack):
    state = f"--state-dir={rack.state_dir(ONE)}"
    return run_esnode(rack.folder, state, "power", "calibrate", "true").stderr


def limits(rack):
    return {gpu.limit_requested_watts for gpu in Store(rack.machine_path(ONE)).read().gpus}


def is_load_gone(rack):
    try:
        return psutil.Process(int((rack.folder / "load.pid").read_text())).status() == "zombie"
    except psutil.NoSuchProcess:
        return True


def check_result(process, part, count):
    result = json.loads(process.communicate(timeout=1500)[0])
    assert process.returncode == 0, result
    rest = count * part.chassis_share_watts
    floor = (count * part.limit_min_watts + rest) / SUPPLY_EFFICIENCY_RATIO
    assert [gpu["verdict"] for gpu in result["gpus"]] == ["obeyed"] * count
    assert result["measured"]["rest_watts"] == pytest.approx(rest, rel=0.1)
    assert floor <= result["recommended"]["floor_watts"] <= 1.1 * floor


@pytest.mark.slow
@pytest.mark.parametrize(("model", "count"), [("a100", 4), ("b200", 8), ("l40s", 1)])
def test_standalone_node_calibrates_and_restores_its_limits(tmp_path, stack, model, count):
    rack = PowerRack(tmp_path, stack, [ONE], [f"--hardware=simulated:{model}x{count}"])
    rack.start(ONE)
    check_result(calibrate(rack, stack), PARTS[model], count)
    assert limits(rack) == {PARTS[model].limit_max_watts}


@pytest.mark.slow
def test_a_rack_member_must_be_drained_and_stays_within_the_budget(tmp_path, stack):
    rack = PowerRack(tmp_path, stack, NAMES[:2])
    rack.form()
    rack.create_budget()
    rack.load(NAMES[1], 1.0)
    wait_until(lambda: "is not drained" in refusal(rack), seconds=60, why="the refusal")
    rack.run("cluster", "drain", ONE, "--reason", "calibration")

    check_result(calibrate(rack, stack), PARTS["h100"], 2)

    assert is_load_gone(rack)
    assert not rack.check_budget().violation_count
    assert "is in use" in refusal(rack)  # the simulated load outlasts its command


@pytest.mark.parametrize(
    "how", ["Ctrl-C", pytest.param("kill the command", marks=pytest.mark.slow), "kill the agent"]
)
def test_an_interruption_stops_the_load_and_restores_the_limits(tmp_path, stack, how):
    rack = PowerRack(tmp_path, stack, [ONE])
    agent = rack.start(ONE)
    Store(rack.machine_path(ONE)).change(
        lambda machine: [LimitSet(gpu=machine.gpus[0].uuid, watts=450)], cause="administrator"
    )
    process = calibrate(rack, stack, hold="4s")
    wait_until(lambda: limits(rack) == {200}, seconds=60, why="the first low step")

    if how == "kill the agent":
        agent.end(signal.SIGKILL)
        assert process.wait(60) == 3
        rack.start(ONE)
    else:
        process.send_signal(signal.SIGINT if how == "Ctrl-C" else signal.SIGKILL)
        assert process.wait(60) == (1 if how == "Ctrl-C" else -signal.SIGKILL)

    wait_until(lambda: is_load_gone(rack), seconds=60, why="the load ends")
    saved = rack.state_dir(ONE) / "calibration.json"
    wait_until(lambda: not json.loads(saved.read_text())["data"], seconds=60, why="the restore")
    assert limits(rack) == {450, 700}


@pytest.mark.slow
def test_command_outwaits_an_agent_that_answers_late(tmp_path, stack):
    rack = PowerRack(tmp_path, stack, [ONE])
    agent = rack.start(ONE)
    process = calibrate(rack, stack)
    wait_until(lambda: limits(rack) == {200}, seconds=90, why="the first low step")

    agent.process.send_signal(signal.SIGSTOP)
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(TIMEOUT_SECONDS + 3)
    agent.process.send_signal(signal.SIGCONT)

    process.send_signal(signal.SIGINT)
    process.wait(60)
    wait_until(lambda: limits(rack) == {700}, seconds=60, why="the restore")


def test_a_refusal_names_its_cause_and_a_replaced_gpu_is_forgotten(tmp_path, stack):
    rack = PowerRack(tmp_path, stack, [ONE])
    agent = rack.start(ONE)
    rack.run("control", "pause")
    agent.end()
    machine = Store(rack.machine_path(ONE)).change(
        lambda machine: [LimitSet(gpu=gpu.uuid, watts=200) for gpu in machine.gpus], cause="test"
    )
    saved = StateFile(rack.state_dir(ONE) / "calibration.json", dict[str, int])
    trio.run(saved.save, {machine.gpus[0].uuid: 700, "GPU-replaced": 700})
    (rack.state_dir(ONE) / "power" / "original-limits.json").unlink()  # it lacks the staged limits
    rack.start(ONE)

    wait_until(lambda: "restored: control is paused" in refusal(rack), seconds=60, why="the pause")
    rack.run("control", "resume")
    wait_until(lambda: "GPU 1 is limited to 200 W" in refusal(rack), seconds=60, why="the limit")
    assert limits(rack) == {700, 200}


def test_refusal_in_shadow_mode_gives_the_remedy(tmp_path, stack):
    rack = PowerRack(tmp_path, stack, [ONE])
    rack.start(ONE, ESNODE_POWER_CONTROL="observe")

    assert 'set power_control = "enforce" and restart the agent' in refusal(rack)


def test_shipped_load_follows_every_mode_on_the_cpu():
    python = os.environ.get("TORCH_PYTHON") or (find_spec("torch") and sys.executable)
    if not python:
        pytest.skip("needs PyTorch: pip install '.[torch]', or name its Python in TORCH_PYTHON")
    with ExitStack() as stack:
        load = SteeredLoad(stack, [python, _torch_load.__file__, "--cpu"], 2)
        for mode in _torch_load.MODES:
            load.set_mode(mode)
            wait_until(
                lambda m=mode: (news := load.news())["load_mode"] == m and news["step_seconds"],
                seconds=120,
                why=f"a step in mode {mode}",
            )
        assert load.poll() is None


@pytest.mark.slow
def test_self_test_reports_without_names_and_stores_the_settings(tmp_path, stack):
    (tmp_path / "esnode.toml").write_text("# the site's own\n")
    rack = PowerRack(tmp_path, stack, [ONE])
    flags = "--hardware=simulated:h100x2", "--enable-ipmi=false"
    stack.enter_context(running_agent(tmp_path, *flags, state_dir=rack.state_dir(ONE)))
    wait_until(lambda: "pass --yes" in refusal(rack), seconds=60, why="the node is ready")
    state = f"--state-dir={rack.state_dir(ONE)}"
    script = shlex.join(esnode_command(state, "simulated", "load", "all", "1"))
    script += '; while sleep 0.2; do echo step 0.1 $(cat "$ESNODE_LOAD_MODE_FILE"); done'
    words = "power calibrate --self-test --report=r.json --apply --yes --hold=4s -- sh -c"

    done = subprocess.run(
        esnode_command(state, *words.split(), script),
        cwd=tmp_path,
        env=clean_environment(tmp_path),
        timeout=600,
        check=False,
    )

    text = (tmp_path / "r.json").read_text()
    results = {one["check"]: one["result"] for one in json.loads(text)["checks"]}
    assert (results["access"], results["overhead"], results["meter"]) == ("holds",) * 3
    assert results["speed"] == "not measured"  # constant steps do not wait for the GPUs
    assert "not measured" not in (results["gpu_calls"], results["clocks"])
    assert done.returncode == int("fails" in results.values())
    assert not any(name in text for name in (ONE, "GPU-", str(tmp_path), "echo step"))
    stored = (tmp_path / "esnode.toml").read_text()
    assert "power_settle = " in stored
    assert "power_speed_curve" not in stored
    assert "power_rest_watts" not in stored  # a quick run cannot lower the reserve
    assert limits(rack) == {700}
