"""Which file configures a command, and how the loaded settings can be stored."""

import json
import os

import pytest
from click.testing import CliRunner

from esnode.cli import cli
from esnode.config import load
from esnode.config.load import find_file
from tests.support.harness.agent.agents import needs_root

OTHER_USER = 54321


@needs_root
@pytest.mark.parametrize("is_link", [False, True])
def test_file_of_another_user_is_not_found(tmp_path, is_link):
    own, found = tmp_path / "own.toml", tmp_path / "esnode.toml"
    own.touch()
    if is_link:
        found.symlink_to(own)
    else:
        found.touch()
    assert find_file(None, {}, tmp_path) == found

    os.lchown(found, OTHER_USER, OTHER_USER)

    assert find_file(None, {}, tmp_path) != found
    assert find_file(str(found), {}, tmp_path) == found


def test_a_command_works_in_a_deleted_directory(tmp_path, monkeypatch):
    (tmp_path / "esnode").mkdir()
    (tmp_path / "esnode/esnode.toml").write_text("scrape_interval_seconds = 37")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.delenv("ESNODE_CONFIG", raising=False)
    (tmp_path / "gone").mkdir()
    monkeypatch.chdir(tmp_path / "gone")
    (tmp_path / "gone").rmdir()

    result = CliRunner().invoke(cli, ["config", "show"], catch_exceptions=False)

    assert result.exit_code == 0
    assert "37" in next(line for line in result.stdout.splitlines() if "scrape_interval" in line)


def test_written_values_give_the_same_settings_after_they_were_stored(tmp_path):
    file = tmp_path / "esnode.toml"
    file.write_text(
        'scrape_interval_seconds = 3\ncontrol_mode = "enforce"\npower_budget_racks = ["r01"]\n'
        "[orchestrator]\nenabled = true\n"
    )
    loaded = load(
        flags={"power_rest_watts": "1.2kW"}, environment={"ESNODE_LOG_LEVEL": "debug"}, file=file
    )

    again = load(flags=json.loads(json.dumps(loaded.written)), environment={}, file=None)

    assert again.config == loaded.config
