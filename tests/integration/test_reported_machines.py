"""Tests the agent on stand-ins for real machines, built from their owners' public bug reports."""

import re
from contextlib import asynccontextmanager

import pytest
import trio

from tests.support.builders.drm_trees import write_amd
from tests.support.fakes.nvml_library.library import uuid_of
from tests.support.machines.captures import Machine
from tests.support.machines.inline_agent import InlineAgent

MIB = 1 << 20
UNKNOWN_ERROR = 999
LIMITS = {
    "power_limit": 250_000, "enforced_power_limit": 250_000, "power_limit_default": 250_000,
    "power_limit_min": 100_000, "power_limit_max": 250_000,
}  # fmt: skip
MEMORY = {"memory_total": 8192 * MIB, "memory_used": 2 * MIB}
SENSORS = {
    "name": "NVIDIA GeForce", "utilization_gpu": 0, "utilization_memory": 0, "temperature.0": 40,
    "power_usage": 20_000, "performance_state": 8, "persistence_mode": 1, "fans": 1,
    "fan_speed.0": 30, "clocks_event_reasons": 1,
}  # fmt: skip
CARD = SENSORS | MEMORY | LIMITS
LAPTOP = CARD | {"power_limit": None, "enforced_power_limit": 160_000, "power_limit_max": 175_000}


@pytest.fixture
def agent_on(tmp_path, monkeypatch):
    @asynccontextmanager
    async def start(*gpus, **fields):
        library = Machine(gpus=list(gpus), **fields).install(tmp_path)
        library.change({"count_calls_every": 1})
        with library.loaded_here(unloads=True):
            async with trio.open_nursery() as nursery:
                agent = InlineAgent(tmp_path, monkeypatch, nursery)
                await agent.run_for(20)
                yield agent, library
                nursery.cancel_scope.cancel()

    return start


async def check_usable(agent, *, is_enforceable=True):
    """Assert that there is no warning, every GPU is free, and the budget preview is correct."""
    states = agent.gpu_states()
    assert agent.warnings() == []
    assert set(states.values()) == {"idle"}
    assert agent.free_gpus() == set(states)
    preview = agent.preview(5000)
    assert bool(re.search(r"all GPUs busy [\d,]+ W 0%", preview)) is is_enforceable, preview
    assert ("NOT be enforced" in preview) is not is_enforceable
    assert await agent.enforce(5000) is is_enforceable


async def test_suspended_laptop_gpu_is_not_woken(agent_on, autojump_clock, tmp_path):
    """The agent makes no NVML call that would wake a suspended laptop GPU.

    Reported in henrygd/beszel-docs#35.
    """
    status = "sys/bus/pci/devices/0000:01:00.0/power/runtime_status"
    async with agent_on(LAPTOP, files={status: "active\n"}) as (agent, library):
        (tmp_path / status).write_text("suspended\n")
        calls = library.read("calls")

        await agent.run_for(400)

        assert library.read("calls") == calls
        await check_usable(agent)
        (tmp_path / status).write_text("active\n")
        await agent.run_for(10)
        assert agent.status()["gpus"][0]["temperature_celsius"] == 40


async def test_card_with_failed_fan_and_power_sensors(agent_on, autojump_clock):
    """A card whose fan and power sensors have failed stays usable, and those values are unknown.

    Reported in NVIDIA/open-gpu-kernel-modules#1193.
    """
    broken = SENSORS | MEMORY | {"power_usage": None, "code.nvmlDeviceGetFanSpeed_v2": 999}
    async with agent_on(broken, CARD) as (agent, _):
        first, second = agent.status()["gpus"]

        assert (first["fan_percent"], first["power_watts"]) == (None, None)
        assert (second["fan_percent"], second["power_watts"]) == (30, 20)
        await check_usable(agent, is_enforceable=False)


async def test_unreadable_default_limit(agent_on, autojump_clock):
    """A card whose default power limit cannot be read stays usable.

    Reported in Quake4/MindMiner#627.
    """
    card = CARD | {"code.nvmlDeviceGetPowerManagementDefaultLimit": UNKNOWN_ERROR}
    async with agent_on(card, driver_version="442.19") as (agent, _):
        await check_usable(agent)


async def test_failing_power_sensor(agent_on, autojump_clock):
    """A card whose power sensor fails stays usable, and its draw is unknown.

    Reported in Azure/azhpc-diagnostics#77.
    """
    card = CARD | {"code.nvmlDeviceGetPowerUsage": UNKNOWN_ERROR, "memory_used": 593 * MIB}
    async with agent_on(card, driver_version="470.82") as (agent, _):
        assert agent.status()["gpus"][0]["power_watts"] is None
        await check_usable(agent)


async def test_laptop_desktop_without_limits(agent_on, autojump_clock):
    """A laptop GPU that drives a desktop and has no power limits is still free for jobs.

    Reported in narendasan/rtop#14.
    """
    desktop = {"memory_used": 603 * MIB, "graphics_process.0": f"4200000 {590 * MIB}"}
    card = SENSORS | MEMORY | desktop | {"utilization_gpu": 7, "performance_state": 5}
    async with agent_on(card, driver_version="460.73.01") as (agent, _):
        await check_usable(agent, is_enforceable=False)


async def test_unified_memory(agent_on, autojump_clock):
    """A GPU with unified memory stays usable, and its memory size is unknown.

    Reported in XuehaiPan/nvitop#208.
    """
    async with agent_on(SENSORS | {"name": "NVIDIA GB10"}) as (agent, _):
        assert agent.status()["gpus"][0]["memory_total_bytes"] is None
        await check_usable(agent, is_enforceable=False)


async def test_impossible_draw_of_a_laptop(agent_on, autojump_clock):
    """A laptop GPU's impossible draw of 593 W is shown as unknown.

    Reported in henrygd/beszel#1589.
    """
    async with agent_on(LAPTOP | {"power_usage": 593_500}) as (agent, _):
        assert agent.status()["gpus"][0]["power_watts"] is None
        await check_usable(agent)


@pytest.mark.parametrize("vendor", ["nvidia", "amd"])
async def test_impossible_temperature(agent_on, autojump_clock, tmp_path, vendor):
    """An impossible temperature of 510 C is shown as unknown, and raises no warning.

    Reported in openhardwaremonitor/openhardwaremonitor#240.
    """
    if vendor == "amd":
        device = write_amd(tmp_path, 0)
        (tmp_path / "sys/class/kfd/kfd/proc/4242/vram_5000").unlink()
        (device / "gpu_busy_percent").write_text("0\n")
        (device / "ras/umc_err_count").write_text("ue: 0\nce: 7\n")  # the default card has a fault
        (device / "hwmon/hwmon0/temp2_input").write_text("510000\n")
    cards = [CARD | {"temperature.0": 510}] if vendor == "nvidia" else []
    async with agent_on(*cards) as (agent, _):
        assert agent.status()["gpus"][0]["temperature_celsius"] is None
        assert agent.warnings() == []
        assert len(agent.free_gpus()) == 1


@pytest.mark.parametrize("version", ["340.29", "390.157"])
async def test_driver_that_is_too_old(agent_on, autojump_clock, version):
    """The status says so if the driver is older than the oldest supported one.

    Reported in cBio/cbio-cluster#138.
    """
    missing = {"nvmlInitWithFlags"} if version < "384" else set()
    async with agent_on(CARD, driver_version=version, removed_functions=missing) as (agent, _):
        assert "older than the oldest supported" in str(agent.status())


async def test_cold_idle_gpu_is_not_overheating(agent_on, autojump_clock):
    idle_and_thermal = 0x21
    async with agent_on(LAPTOP | {"clocks_event_reasons": idle_and_thermal}) as (agent, _):
        await check_usable(agent)


async def test_name_that_is_not_utf_8(agent_on, autojump_clock, tmp_path):
    """A GPU whose name is not valid UTF-8 gets a placeholder name, and stays usable.

    Reported in wookayin/gpustat#170.
    """
    async with agent_on(CARD | {"driver_model": 0}, driver_version="555.85") as (agent, library):
        library.reload()
        with (tmp_path / "nvml-state.txt").open("ab") as state:
            state.write(b"gpu.0.name = \xf8\x95\xa0\n")
        await agent.run_for(30)

        assert agent.status()["gpus"][0]["name"] == "unknown NVIDIA GPU"
        assert agent.free_gpus() == {uuid_of(0)}


@pytest.mark.parametrize(
    ("release", "utilization", "state"),
    [
        ("5.15.167.4-microsoft-standard-WSL2", 6, "idle"),
        ("5.15.167.4-microsoft-standard-WSL2", 60, "busy"),
        ("6.8.0-generic", 6, "busy"),
    ],
)
async def test_memory_without_an_owner_is_a_desktops_only_under_wsl(
    agent_on, autojump_clock, release, utilization, state
):
    card = CARD | {
        "memory_used": 2750 * MIB,
        "utilization_gpu": utilization,
        "performance_state": 0,
    }
    async with agent_on(card, files={"proc/sys/kernel/osrelease": release}) as (agent, _):
        assert agent.gpu_states() == {uuid_of(0): state}
        assert bool(agent.free_gpus()) == (state == "idle")


@pytest.mark.parametrize(
    ("version", "fault", "text"),
    [
        ("515.105.01", {"clocks_event_reasons": 0x48}, "thermal"),
        ("535.161.08", {"fabric_state": 3, "fabric_status": 999}, "Fabric Manager"),
    ],
)
async def test_older_driver_shows_a_fault(agent_on, autojump_clock, version, fault, text):
    async with agent_on(CARD | fault, driver_version=version) as (agent, _):
        assert text in " ".join(agent.warnings())


@pytest.mark.parametrize("version", ["535.54.03", "535.86.10", "535.104.05"])
async def test_process_list_with_longer_entries(agent_on, autojump_clock, version):
    """A GPU's process list is read correctly from drivers whose entries are longer.

    Reported in XuehaiPan/nvitop#79.
    """
    used = {7001: 100 * MIB, 7002: 200 * MIB, 7003: 300 * MIB}
    listed = {f"compute_process.{pid - 7001}": f"{pid} {size}" for pid, size in used.items()}

    def processes(agent):
        return {one.pid: one.memory_used_bytes for one in agent.snapshot.gpus[0].reading.processes}

    async with agent_on(CARD | listed, driver_version=version) as (agent, library):
        assert processes(agent) == used

        library.change({"memory_used": 600 * MIB}, gpu=0)  # a refresh reads the list too
        await agent.run_for(10)
        assert processes(agent) == used


async def test_maximum_limit_with_half_a_watt_is_restored(agent_on, autojump_clock):
    card = CARD | {name: 187_500 for name in LIMITS if name != "power_limit_min"}
    async with agent_on(card) as (agent, library):
        assert await agent.enforce(agent.writer.devices.lowest_watts)
        assert library.read("gpu.0.power_limit") == "100000"

        assert await agent.enforce(5000)
        assert library.read("gpu.0.power_limit") == "187500"
