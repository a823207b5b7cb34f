"""No process of the tier can change a GPU. These tests always run on the stand-in library."""

import re
import sys
from pathlib import Path

import pynvml
import pytest

from tests.support.harness.agent.agents import esnode_command, running_agent, wait_until
from tests.support.harness.gpu_machines.machine import Unusable
from tests.support.harness.gpu_machines.read_only_nvml import GUARD_READS, guarded_source
from tests.support.harness.gpu_machines.stand_in import StandInMachine

BINDING = Path(pynvml.__file__).read_text(encoding="utf-8")
WRITES = """
import pynvml
pynvml.nvmlInit()
gpu = pynvml.nvmlDeviceGetHandleByIndex(1)
for write in (
    lambda: pynvml.nvmlDeviceSetPowerManagementLimit(gpu, 300_000),
    lambda: pynvml.nvmlDeviceSetPersistenceMode(gpu, 0),
    lambda: pynvml.nvmlDeviceSetGpuLockedClocks(gpu, 0, 900),
    lambda: pynvml.nvmlDeviceResetGpuLockedClocks(gpu),
):
    try:
        write()
    except pynvml.NVMLError_NoPermission:
        print("refused")
"""


@pytest.fixture
def stand_in(tmp_path):
    machine = StandInMachine(tmp_path, sys.executable)
    yield machine
    machine.end_programs()
    machine.stop_driver()


def test_no_function_that_changes_something_counts_as_a_read():
    names = set(re.findall(r'_nvmlGetFunctionPointer\("(\w+)"\)', BINDING))
    changing = r"nvml[A-Za-z]*?(Set|Reset|Clear|Create|Destroy|Remove|Modify|Freeze|Activate)"

    # A read can have such a word in its subject, as nvmlDeviceGetCreatableVgpus does.
    writes = {name for name in names if re.match(changing, name.partition("Get")[0])}

    assert len(writes) > 50
    # An event set exists only in the process that creates it.
    assert all(name.startswith("nvmlEventSet") for name in filter(GUARD_READS.match, writes))
    assert not GUARD_READS.match("nvmlDeviceDoSomethingNew")


def test_binding_reaches_the_library_only_through_the_guarded_lookup():
    uses = [
        line.strip() for line in BINDING.splitlines() if re.search(r"\(nvmlLib,|nvmlLib[.[]", line)
    ]

    assert uses == ["_nvmlGetFunctionPointer_cache[name] = getattr(nvmlLib, name)"]


def test_guarding_twice_changes_nothing():
    assert guarded_source(guarded_source(BINDING)) == guarded_source(BINDING)


def test_writes_are_refused_and_never_reach_the_library(stand_in):
    assert stand_in.run(sys.executable, "-c", WRITES).split() == ["refused"] * 4

    assert stand_in.library.read("changed_by") is None
    with pytest.raises(AssertionError, match="nvmlDeviceSetPowerManagementLimit"):
        stand_in.close()


@pytest.mark.skipif("guard_lookup" in BINDING, reason="this Python has no binding that can write")
def test_without_the_guard_no_agent_starts_and_a_write_is_noticed(stand_in):
    del stand_in.environment["PYTHONPATH"]

    with pytest.raises(Unusable, match="not read-only"), stand_in.agent():
        pass
    assert stand_in.library.read("changed_by") is None

    assert stand_in.run(sys.executable, "-c", WRITES) == ""
    with pytest.raises(AssertionError, match="requested_power_limit"):
        stand_in.close()
    assert stand_in.library.read("changed_by")


def test_even_an_enforcing_agent_cannot_write(stand_in):
    flags = ("--power-control=enforce", "--cluster-bind=127.0.0.1:0")
    with running_agent(stand_in.folder, *flags, **stand_in.environment):
        stand_in.esnode("cluster", "init", "lab", "--rack=r01", "--name=n1")
        # The command waits for a confirmation, which cannot come.
        budget = esnode_command("power", "budget", "set", "r01", "2kW", "--yes")
        stand_in.start(budget, stand_in.folder / "budget.log")
        wait_until(stand_in.refused_calls, seconds=60, why="the agent tries to write")

    assert stand_in.library.read("changed_by") is None
    with pytest.raises(AssertionError, match="nvmlDeviceSet"):
        stand_in.close()


def test_agent_ignores_the_sites_settings(tmp_path, monkeypatch):
    site = f'power_control = "enforce"\npower_helper_socket = "{tmp_path}/helper.sock"\n'
    site += "power_limit_watts = 300\n"
    (tmp_path / ".config/esnode").mkdir(parents=True)
    (tmp_path / ".config/esnode/esnode.toml").write_text(site)
    (tmp_path / "esnode.toml").write_text(site)
    monkeypatch.setenv("ESNODE_CONFIG", str(tmp_path / "esnode.toml"))
    monkeypatch.setenv("ESNODE_POWER_HELPER_SOCKET", f"{tmp_path}/helper.sock")

    class WithCallersVariables(StandInMachine):
        def _own_variables(self):
            return super(StandInMachine, self)._own_variables() | super()._own_variables()

    machine = WithCallersVariables(tmp_path, sys.executable)
    with machine.agent():
        machine.esnode("cluster", "init", "lab", "--rack=r01", "--name=n1")
        machine.esnode("power", "budget", "set", "r01", "2kW", "--yes")
        settings = machine.esnode("config", "show")
        assert "nothing is written" in machine.esnode("power", "status", codes=(0, 1))

    assert "power_helper_socket" in settings
    assert "helper.sock" not in settings
    machine.close()


def test_busy_gpu_is_not_chosen(stand_in):
    stand_in.library.change({"compute_process.0": "1 1048576"}, gpu=1)

    with pytest.raises(Unusable, match="No GPU is idle"):
        stand_in._choose_gpu()
