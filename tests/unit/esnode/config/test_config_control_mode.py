"""The setting `control_mode` sets the default mode, such as "observe", of every
automatic feature.
"""

import pytest
from click.testing import CliRunner

from esnode.cli import cli
from esnode.config import KEYS, load

MODES = [name for name, key in KEYS.items() if key.default in ("observe", "enforce")]


def modes(flags, environment=None):
    config = load(flags=flags, environment=environment or {}, file=None).config
    return {name: getattr(config, name) for name in MODES}


def test_unset_keeps_each_default():
    assert modes({}) == dict.fromkeys(MODES, "observe") | {"power_control": "enforce"}


@pytest.mark.parametrize("mode", ["off", "observe", "enforce"])
def test_sets_every_mode(mode):
    assert modes({"control_mode": mode}) == dict.fromkeys(MODES, mode)
    assert modes({}, {"ESNODE_CONTROL_MODE": mode}) == dict.fromkeys(MODES, mode)


def test_explicit_mode_wins_from_any_source():
    found = modes(
        {"control_mode": "off", "orchestrator.enable_flash_preemption": "true"},
        {"ESNODE_CONTROL_THERMAL": "observe"},
    )
    explicit = {"control_thermal": "observe", "control_preemption": "enforce"}
    assert found == dict.fromkeys(MODES, "off") | explicit


def test_config_show_names_the_source(tmp_path):
    file = tmp_path / "esnode.toml"
    file.write_text('control_mode = "enforce"\ncontrol_sharing = "off"\n')
    shown = " ".join(CliRunner().invoke(cli, ["--config", file, "config", "show"]).output.split())
    assert f"control_thermal enforce control_mode, file {file}" in shown
    assert f"control_sharing off file {file}" in shown
