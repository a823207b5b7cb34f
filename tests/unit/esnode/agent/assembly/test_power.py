"""The power settings in the configuration reach the components that use them.

If a setting stops the node from trading watts with its peers, the agent gives that as the reason.
"""

from dataclasses import replace
from pathlib import Path

import pytest

from esnode.agent.assembly import power as power_factory
from esnode.agent.assembly.power import make_power_controller
from esnode.config import Config
from esnode.power.node.dependencies import NoPowerHardware
from esnode.telemetry.registry import Hardware

SIMULATED = Config(hardware="simulated:h100x2")


@pytest.mark.parametrize(
    ("config", "reason"),
    [
        pytest.param(SIMULATED, "", id="a simulated machine trades"),
        pytest.param(
            replace(SIMULATED, power_control="observe"),
            "power_control = observe: nothing is written to the hardware",
            id="observe",
        ),
        pytest.param(
            replace(SIMULATED, power_control="off"),
            "power_control = off: nothing is written to the hardware",
            id="off",
        ),
        pytest.param(
            replace(SIMULATED, enable_gpu=False),
            "enable_gpu is off: no device is opened",
            id="without GPUs",
        ),
    ],
)
def test_configuration_that_prevents_rebalancing_gives_a_reason(
    tmp_path: Path, config: Config, reason: str
) -> None:
    controller = make_power_controller(config, Hardware(config, {}), tmp_path, lambda line: None)

    assert controller.static_reason == reason
    assert controller.deps.settings.is_observing == (config.power_control != "enforce")
    assert isinstance(controller.hardware, NoPowerHardware) == (not config.enable_gpu)
    assert list(tmp_path.iterdir()) == []


def test_configured_power_values_reach_the_components(tmp_path: Path) -> None:
    config = replace(
        SIMULATED,
        power_settle=3.5,
        power_priority=2,
        power_limit_watts=4000.0,
        power_rest_watts=900.0,
    )

    controller = make_power_controller(config, Hardware(config, {}), tmp_path, lambda line: None)

    terms = controller.deps.settings
    assert (terms.settle_seconds, terms.priority, terms.limit_watts) == (3.5, 2, 4000)
    assert not isinstance(controller.hardware, NoPowerHardware)
    assert controller.hardware.devices.chassis.rest_watts == 900


def test_boot_id_is_kept_when_its_file_becomes_unreadable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    boot_id = tmp_path / "boot_id"
    boot_id.write_text("this-boot\n")
    monkeypatch.setattr(power_factory, "BOOT_ID", boot_id)
    config = Config(enable_gpu=False)
    deps = make_power_controller(config, Hardware(config, {}), tmp_path, lambda line: None).deps

    before = deps.read_boot_id()
    boot_id.unlink()

    assert (before, deps.read_boot_id()) == ("this-boot", "this-boot")
