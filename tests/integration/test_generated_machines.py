"""Runs an agent on randomly generated machines that mix GPUs of several vendors.

Some GPUs lack readings or driver functions, and some fail.
"""

import re
from pathlib import Path

import pytest
import trio

from tests.support.fakes.nvml_library.library import uuid_of
from tests.support.harness.slow_cases import seeds
from tests.support.machines.expectations import check_values, is_healthy, is_working
from tests.support.machines.generator import generate
from tests.support.machines.inline_agent import InlineAgent

SAMPLE_COUNT, MACHINE_COUNT = 20, 200
NOTICE_SECONDS = 20
RECOVERY_SECONDS = 150
"""The time allowed for recovery. NVML is reopened every two minutes while a device is lost."""


def set_errors(generated, library, agent, *, is_on):
    agent.file_errors.clear()
    for index, card in enumerate(generated.cards):
        if card.device is None:
            codes = {f"code.{name}": code for name, code in card.failing.items()}
            codes["lost"] = card.device_error
            library.change(codes if is_on else dict.fromkeys(codes), gpu=index)
        elif is_on:
            agent.file_errors |= card.failing
            if card.device_error:
                agent.file_errors |= dict.fromkeys(card.sensor_files(), card.device_error)


def shown_cards(generated, agent):
    """Pair each card with its entry in `/status`, which a card lacks if it never answered."""
    shown = {gpu["uuid"]: gpu for gpu in agent.status()["gpus"]}
    addresses = {
        identity.pci_bus_id: gpu.uuid
        for gpu in agent.snapshot.gpus
        if (identity := gpu.reading.identity if gpu.reading else gpu.last_identity)
    }
    for index, card in enumerate(generated.cards):
        if card.device is None:
            yield card, generated.machine.gpus[index], shown.get(uuid_of(index))
        else:
            address = re.search("PCI_SLOT_NAME=(.*)", (card.device / "uevent").read_text())[1]
            yield card, None, shown[addresses[address]]


def check_files(card, shown, failing):
    for key, pattern, factor in (
        ("util_percent", "gpu_busy_percent", 1),
        ("temperature_celsius", "hwmon/*/temp2_input", 1e-3),
        ("power_instant_watts", "hwmon/*/power1_input", 1e-6),
    ):
        paths = [path for path in card.device.glob(pattern) if str(path) not in failing]
        if paths and not card.is_suspended:
            assert shown[key] == pytest.approx(int(paths[0].read_text()) * factor), key
        # Intel's utilization comes from its clients' fdinfo.
        elif key != "util_percent" or shown["vendor"] == "amd":
            assert shown[key] is None, key


def check_monitoring(generated, agent, *, has_errors):
    states, free = agent.gpu_states(), agent.free_gpus()
    for card, gpu, shown in shown_cards(generated, agent):
        failing = card.failing if has_errors else {}
        if has_errors and card.device_error:
            if is_silent(card):
                assert shown is None or (shown["up"], states[shown["uuid"]]) == (False, "down")
                assert agent.warnings() or agent.status()["gpu_driver"]["lost"]
                assert shown is None or shown["uuid"] not in free
            continue
        assert shown["up"] or failing, shown["reason"]
        if not shown["up"]:
            continue
        state = states[shown["uuid"]]
        if gpu is None:
            check_files(card, shown, failing)
            assert failing or (state == "idle") != card.has_work, state
        else:
            check_values(shown, gpu, generated.machine.missing_functions, failing)
            assert failing or state != "idle" or not is_working(gpu) or not shows_work(shown)
        if gpu is None or (is_healthy(gpu) and not gpu.get("mig_mode")):
            assert (state == "idle") == (shown["uuid"] in free), (state, agent.waits)
    if generated.is_healthy and not (has_errors and generated.has_errors):
        assert agent.warnings() == []
        assert agent.status()["healthy"]


def is_silent(card):
    """Whether a card's errors must make it count as down. A single broken sensor is not enough."""
    if card.device is None:
        return True
    names = ("gpu_busy_percent", "hwmon/*/temp2_input", "hwmon/*/power1_input")
    return sum(any(card.device.glob(name)) for name in names) > 1


def shows_work(shown):
    return shown["util_percent"] is not None and shown["processes"] is not None


def check_undisturbed(generated, library, agent, files_before):
    for index, gpu in enumerate(generated.machine.gpus):
        limit = gpu.get("power_limit")
        assert library.read(f"gpu.{index}.power_limit") == (limit and str(limit))
        assert library.read(f"gpu.{index}.locked_clock") is None
    assert sensor_write_times(generated) == files_before
    for card in generated.cards:
        if card.is_suspended:
            assert agent.opened_files.isdisjoint(card.sensor_files())


def sensor_write_times(generated):
    paths = (path for card in generated.cards if card.device for path in card.sensor_files())
    return {path: Path(path).stat().st_mtime_ns for path in paths}


def gpu_limits(agent):
    return [view.enforced_watts for view in agent.writer.devices.views()]


async def check_budget(agent, *, is_tight):
    devices = agent.writer.devices
    before = gpu_limits(agent)
    cap_watts = devices.lowest_watts + 10 if is_tight else devices.highest_watts + 1000

    preview = agent.preview(cap_watts)
    is_enforced = await agent.enforce(cap_watts)

    assert ("NOT be enforced" not in preview) == is_enforced, preview
    if is_enforced:
        predicted = re.search(r"all GPUs busy ([\d,]+) W(?: \(was [^)]*\))? (\d+)%", preview)
        assert predicted, preview
        after = gpu_limits(agent)
        known = [watts for watts in after if watts is not None]  # a lost GPU reports no limit
        assert min(known) - 10 <= int(predicted[1].replace(",", "")) <= max(known) + 10, (
            after,
            preview,
        )
        if not is_tight:
            assert after == before
            assert predicted[2] == "0" or "site's own" in preview, preview


@pytest.mark.parametrize(
    "seed", seeds(SAMPLE_COUNT, first=0, slow_count=MACHINE_COUNT - SAMPLE_COUNT)
)
async def test_generated_machine(tmp_path, monkeypatch, autojump_clock, seed):
    generated = generate(seed, tmp_path)
    library = generated.machine.install(tmp_path)
    files_before = sensor_write_times(generated)
    with library.loaded_here(unloads=True):
        async with trio.open_nursery() as nursery:
            agent = InlineAgent(tmp_path, monkeypatch, nursery)
            if not generated.fails_from_start:
                await agent.run_for(NOTICE_SECONDS)
                check_monitoring(generated, agent, has_errors=False)
            set_errors(generated, library, agent, is_on=True)
            await agent.run_for(NOTICE_SECONDS)
            check_monitoring(generated, agent, has_errors=True)
            if generated.has_errors and seed % 2:
                set_errors(generated, library, agent, is_on=False)
                await agent.run_for(RECOVERY_SECONDS)
                check_recovery(generated, agent)
            check_undisturbed(generated, library, agent, files_before)
            await check_budget(agent, is_tight=seed % 3 == 0)
            nursery.cancel_scope.cancel()


def check_recovery(generated, agent):
    assert all(shown["up"] for _, _, shown in shown_cards(generated, agent))
    assert agent.warnings() == [] or not generated.is_healthy
