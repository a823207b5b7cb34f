"""Without a calibration, esnode sets aside default watts for a node's fans and CPUs.

Tests that default, and the node's lowest possible cap that follows from it, in the agent and in the
capacity estimate.
"""

import pytest

from esnode.agent.assembly.power import may_be_workstation
from esnode.config import Config
from esnode.model.gpu_models import GPUS_PER_MODULE, MODELS, is_workstation_card
from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.limits import EnforcedLimit, LimitRange
from esnode.power.budgets.floors import explain_floor
from esnode.power.enforce.boot_records import record_current_reserves
from esnode.power.enforce.setter import RangesListed
from esnode.power.enforce.setter.messages import decode_reply, encode_reply
from esnode.power.plan.device_limits import PowerDevices
from tests.support.builders.power_logs import busy_estimate


class RealHardware:
    is_simulated = False


def node(*keys, cpus=0, **options):
    """Return an agent's model of its node's devices, after it has listed them and read their
    limits.
    """
    models = {f"gpu{index}": MODELS[key] for index, key in enumerate(keys)}
    ranges = [
        LimitRange(
            device=device,
            kind="gpu",
            minimum_watts=model.lowest_watts,
            maximum_watts=model.default_watts,
            is_workstation_card=is_workstation_card(model.name),
        )
        for device, model in models.items()
    ]
    ranges += [
        LimitRange(device=f"cpu{index}", kind="cpu", minimum_watts=125, maximum_watts=250)
        for index in range(cpus)
    ]
    devices = PowerDevices(settle_seconds=2, **{"rest_watts": None} | options)
    devices.record_discovery(
        decode_reply(encode_reply(RangesListed(ranges=tuple(ranges), absent=()))).ranges
    )
    limits = [
        EnforcedLimit(
            device=device,
            enforced_watts=model.default_watts,
            requested_watts=model.default_watts,
            module=str(index // GPUS_PER_MODULE) if model.module_watts else "",
            module_watts=model.module_watts,
        )
        for index, (device, model) in enumerate(models.items())
    ]
    devices.record_poll(limits, 0)
    return devices


@pytest.mark.parametrize(
    ("keys", "cpus", "watts", "source"),
    [
        (["rtx4090"] * 2, 0, 500, "workstation"),
        (["rtx3090"] * 4, 0, 550, "workstation"),
        (["rtx4090"] * 2, 1, 200, "workstation"),
        (["rtx4090"] * 2, 2, 800, "server"),
        (["rtx4090"] * 8, 0, 2600, "server"),
        (["rtx4090", "l40s"], 0, 800, "server"),
    ],
)
def test_only_a_few_workstation_cards_get_the_smaller_reserve(keys, cpus, watts, source):
    parts = node(*keys, cpus=cpus).floor_parts

    assert (parts["reserve_watts"], parts["reserve_source"]) == (watts, source)
    assert parts["cpus_watts"] == 125 * cpus


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("NVIDIA RTX A6000", True),
        ("NVIDIA RTX 6000 Ada Generation", True),
        ("NVIDIA RTX PRO 6000 Blackwell Workstation Edition", True),
        ("AMD Radeon RX 7900 XTX", True),
        ("NVIDIA RTX PRO 6000 Blackwell Server Edition", False),
        ("Quadro RTX 8000", False),
        ("NVIDIA A40", False),
        ("AMD Instinct MI300X", False),
    ],
)
def test_cards_that_may_lack_fans_are_no_workstation_cards(name, expected):
    assert is_workstation_card(name) == expected


@pytest.mark.parametrize("file", ["capped", "ledger-rack:r01.log"])
def test_budget_of_an_earlier_release_keeps_the_server_reserve(tmp_path, file):
    config = Config(sysfs_path=str(tmp_path))
    (tmp_path / "power").mkdir()
    assert may_be_workstation(config, RealHardware, tmp_path)

    (tmp_path / "power" / file).touch()
    assert not may_be_workstation(config, RealHardware, tmp_path)
    parts = node("rtx4090", "rtx4090", may_be_workstation=False).floor_parts
    assert (parts["reserve_watts"], parts["reserve_source"]) == (800, "kept")

    record_current_reserves(tmp_path / "power")
    assert may_be_workstation(config, RealHardware, tmp_path)


@pytest.mark.parametrize(("packages", "expected"), [("00", True), ("01", False)])
def test_machine_with_two_sockets_is_no_workstation(tmp_path, packages, expected):
    for cpu, package in enumerate(packages):
        folder = tmp_path / f"devices/system/cpu/cpu{cpu}/topology"
        folder.mkdir(parents=True)
        (folder / "physical_package_id").write_text(package)

    config = Config(sysfs_path=str(tmp_path))
    assert may_be_workstation(config, RealHardware, tmp_path) == expected


def idle(devices, *draws, utilization_ratio=0.0):
    for watts in draws:
        devices.idle_draws.observe(
            GpuReading(
                identity=GpuIdentity(uuid=uuid, index=0, name="", vendor="nvidia", pci_bus_id=""),
                utilization_ratio=utilization_ratio,
                power_average_watts=watts,
            )
            for uuid in devices.gpu_names
        )


def test_floor_allows_for_gpus_that_idle_above_their_lowest_limit():
    devices = node(*["b200"] * 4, rest_watts=1200)
    idle(devices, 250, 250, 250, utilization_ratio=0.2)
    idle(devices, 270, 240)
    assert devices.floor_parts["floor_watts"] == devices.lowest_watts == 2174

    idle(devices, 236)

    assert devices.floor_parts["floor_watts"] >= (4 * 236 + 1200) / 0.92
    assert devices.floor_parts["gpus_watts"] <= 4 * 250
    assert devices.lowest_watts == 2174


def test_floor_is_explained_with_the_setting_and_the_command_that_change_it():
    parts = node("rtx4090", "rtx4090").floor_parts

    text = explain_floor(["desk"], parts, ("r01", "u01", 1200))

    assert text.startswith(
        "desk needs a floor of 870 W: 300 W for GPUs at their lowest + 500 W for fans"
    )
    assert "`power_rest_watts`" in text
    assert "`esnode power slot set r01 u01 --floor 870W`" in text
    assert "slot set" not in explain_floor(["desk"], parts, ("r01", "u01", 880))
    assert "raise that with `esnode power slot set r01 u01 --floor 870W`" in explain_floor(
        ["desk"], parts, ("r01", "u01", 700)
    )


@pytest.mark.parametrize(
    ("key", "ratio"), [*((key, 0.6) for key in MODELS), ("gb200", 0.98), ("gb200", 1.01)]
)
def test_estimate_gives_the_limits_of_an_agent(tmp_path, key, ratio):
    devices = node(*[key] * 4)
    cap_watts = round(devices.lowest_watts + ratio * (devices.highest_watts - devices.lowest_watts))
    devices.set_cap(cap_watts)
    (limit_watts,) = {round(limit.watts, -1) for limit in devices.plan(10)}

    gpus = [(MODELS[key].name, MODELS[key].default_watts)] * 4
    row = busy_estimate(tmp_path, gpus, round(cap_watts / 0.97))

    assert row["gpu_watts"] == pytest.approx(limit_watts, abs=7)
