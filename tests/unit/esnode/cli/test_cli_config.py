"""Tests `esnode config`, which shows and changes settings, including which sets of metrics are
served.
"""

import json
import tomllib
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from esnode.cli import cli
from esnode.config import KEYS
from esnode.config.metric_sets import SETS
from esnode.power.enforce.budget_marker import marker_path
from tests.support.builders.config_files import write


@pytest.fixture(autouse=True)
def _own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("ESNODE_CONFIG", "NVIDIA_VISIBLE_DEVICES"):
        monkeypatch.delenv(name, raising=False)


def run(*words: str, **environment: str) -> Result:
    return CliRunner().invoke(cli, list(words), env=environment, prog_name="esnode")


def shown(*words: str, **environment: str) -> dict[str, dict[str, object]]:
    result = run("config", "show", "--json", *words, **environment)
    assert result.exit_code == 0, result.output
    document = json.loads(result.output)
    assert document["schema"] == "esnode.config/1"
    return {entry["key"]: entry for entry in document["values"]}


def test_config_show_lists_each_value_with_its_source(tmp_path: Path) -> None:
    file = write(tmp_path, 'scrape_interval = "2s"\ntags = { row = "7" }\n')

    values = shown("--enable-cpu", "false", ESNODE_LISTEN_ADDRESS="[::1]:9200")

    picked = {
        name: (values[name]["value"], values[name]["source"], values[name]["where"])
        for name in ("scrape_interval", "tags", "enable_cpu", "listen_address", "ipmi_interval")
    }
    assert picked == {
        "scrape_interval": ("2s", "file", str(file)),
        "tags": ({"row": "7"}, "file", str(file)),
        "enable_cpu": (False, "flag", "--enable-cpu"),
        "listen_address": ("[::1]:9200", "environment", "ESNODE_LISTEN_ADDRESS"),
        "ipmi_interval": ("30s", "default", ""),
    }


def test_every_duration_is_shown_with_its_unit() -> None:
    durations = {name: key for name, key in KEYS.items() if key.metavar == "DURATION"}

    values = shown("--all")

    assert durations
    assert [name for name in durations if not str(values[name]["value"]).endswith("s")] == []


def test_derived_path_is_shown_resolved(tmp_path: Path) -> None:
    words = ("--state-dir", str(tmp_path / "state"), "--hardware", "simulated:l40sx2")

    values, real = shown(*words), shown(*words[:2])

    assert values["simulated_hardware_path"]["value"] == str(
        tmp_path / "state" / "simulated-hardware.json"
    )
    assert real["simulated_hardware_path"]["value"] is None
    assert str(shown()["state_dir"]["value"]).endswith("esnode")


def test_keys_without_effect_are_shown_when_they_are_set_or_asked_for(tmp_path: Path) -> None:
    write(tmp_path, "enable_ebpf = true\n")

    values, everything = shown(), shown("--all")

    assert values["enable_ebpf"]["has_effect"] is False
    assert "enable_mcp" not in values
    assert set(everything) == set(KEYS)
    table = run("config", "show").output
    line = next(line for line in table.splitlines() if line.startswith("enable_ebpf"))
    assert line.endswith("(no effect in this version)")


SECRETS = """\
app_metrics_url = ["http://me:hunter2@a/metrics", "http://b/metrics"]
managed_server = "https://me:hunter2@server/"
managed_join_token = "hunter2"
[orchestrator]
token = "hunter2"
[[drivers]]
protocol = "snmp"
params = { community = "hunter2" }
"""


@pytest.mark.parametrize("words", [(), ("--json",), ("--all",)], ids=["table", "json", "all"])
def test_secrets_are_masked(tmp_path: Path, words: tuple[str, ...]) -> None:
    write(tmp_path, SECRETS)

    result = run("config", "show", *words)

    assert result.exit_code == 0, result.output
    assert "hunter2" not in result.output
    assert "http://********@a/metrics" in result.output


def test_a_secret_that_is_not_set_is_shown_as_such() -> None:
    assert shown("--all")["orchestrator.token"]["value"] is None


def test_the_table_has_a_line_for_each_value() -> None:
    lines = run("config", "show").output.splitlines()

    assert lines[0].split() == ["KEY", "VALUE", "FROM"]
    assert any(line.split() == ["gpu_visible_devices", "-", "default"] for line in lines)
    assert any(line.split() == ["enable_cpu", "true", "default"] for line in lines)


def test_key_that_is_not_reloadable_advises_a_restart(tmp_path: Path) -> None:
    write(tmp_path, "")

    assert "restart a running agent" in run("config", "set", "power_control=enforce").output


def test_keys_are_set_in_the_file_of_the_working_directory(tmp_path: Path) -> None:
    file = write(tmp_path, "# mine\nenable_cpu = true\n")

    result = run("config", "set", "enable_cpu=false", "tags=env=prod,row=7")

    assert result.exit_code == 0, result.output
    assert result.output.endswith(
        "esnode.toml: enable_cpu, tags set; reload a running agent with SIGHUP\n"
    )
    assert file.read_text().startswith("# mine\nenable_cpu = false\n")
    assert tomllib.loads(file.read_text())["tags"] == {"env": "prod", "row": "7"}


def test_keys_are_set_in_the_file_that_is_named_and_it_need_not_exist(tmp_path: Path) -> None:
    named = tmp_path / "named.toml"

    result = run("config", "set", "enable_cpu=false", "--config", str(named))

    assert result.exit_code == 0, result.output
    assert named.read_text() == "enable_cpu = false\n"


@pytest.mark.parametrize(
    ("assignment", "expected"),
    [
        pytest.param(
            "scrape_interval",
            "'scrape_interval' is not KEY=VALUE, e.g. scrape_interval=1s",
            id="no-value",
        ),
        pytest.param(
            "scrape_intervall=1s",
            "unknown key 'scrape_intervall'; did you mean scrape_interval?",
            id="unknown-key",
        ),
        pytest.param(
            "scrape_interval=10ms",
            "scrape_interval: '10ms' is below the minimum of 100ms",
            id="bad-value",
        ),
    ],
)
def test_invalid_config_set_gives_one_line_and_exit_code_2(
    tmp_path: Path, assignment: str, expected: str
) -> None:
    file = write(tmp_path, "enable_cpu = true\n")

    result = run("config", "set", assignment)

    assert (result.exit_code, result.output) == (2, f"esnode: {expected}\n")
    assert file.read_text() == "enable_cpu = true\n"


@pytest.mark.parametrize(
    ("command", "value"),
    [("enable-metric-set", True), ("disable-metric-set", False)],
    ids=["on", "off"],
)
@pytest.mark.parametrize("name", list(SETS))
def test_a_set_of_collectors_is_switched_in_the_file(
    tmp_path: Path, command: str, value: bool, name: str
) -> None:
    write(tmp_path, "# mine\n")

    result = run(command, name)

    assert result.exit_code == 0, result.output
    text = (tmp_path / "esnode.toml").read_text()
    assert text.startswith("# mine\n")
    assert tomllib.loads(text) == dict.fromkeys(SETS[name], value)


@pytest.mark.parametrize(
    ("words", "note"),
    [
        (("enable-metric-set", "mcp"), "note: enable_mcp has no effect in this version\n"),
        (
            ("config", "set", "orchestrator.enable_turbo_mode=true"),
            "note: orchestrator.enable_turbo_mode has no effect in this version\n",
        ),
        (("config", "set", "scrape_interval=1s"), ""),
    ],
)
def test_setting_an_unused_key_prints_a_no_effect_note(words: tuple[str, ...], note: str) -> None:
    assert run(*words).stderr == note


def test_metric_sets_cover_all_and_name_valid_keys() -> None:
    singles = [key for name, keys in SETS.items() if name != "all" for key in keys]

    assert list(SETS["all"]) == singles
    assert set(singles) <= set(KEYS)


def test_an_unknown_set_is_wrong_usage() -> None:
    assert run("enable-metric-set", "gpus").exit_code == 2


@pytest.fixture
def budget_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Give this node a budget marker, and return its path."""
    monkeypatch.setenv("ESNODE_STATE_DIR", str(tmp_path / "state"))
    marker = marker_path(tmp_path / "state", {}, is_root=False, is_simulated=True)
    marker.parent.mkdir()
    marker.write_text("{}")
    return marker


@pytest.mark.parametrize(
    ("text", "command"),
    [
        ("", "set control_mode=observe"),
        ('control_mode = "enforce"\n', "set control_mode=observe"),
        ('control_mode = "enforce"\n', "set control_mode=off"),
        ('control_mode = "observe"\npower_control = "enforce"\n', "unset power_control"),
    ],
)
def test_control_mode_does_not_end_the_capping_under_a_budget(tmp_path, budget_node, text, command):
    file = write(tmp_path, text)

    result = run("config", *command.split())

    assert result.exit_code == 2
    assert "`esnode config unset control_mode`" in " ".join(result.output.split())
    assert file.read_text() == text

    budget_node.unlink()
    assert run("config", *command.split()).exit_code == 0
    assert shown()["power_control"]["value"] != "enforce"


@pytest.mark.parametrize(
    ("text", "command", "power_control"),
    [
        ("", "set control_mode=observe power_control=enforce", "enforce"),
        ("", "set power_control=observe", "observe"),
        ('power_control = "enforce"\n', "set control_mode=off", "enforce"),
        ('control_mode = "enforce"\n', "unset control_mode", "enforce"),
        ('control_mode = "observe"\n', "set scrape_interval=1s", "observe"),
        ('control_mode = "observe"\n', "set control_mode=off", "off"),
    ],
)
def test_other_edits_pass_under_a_budget(tmp_path, budget_node, text, command, power_control):
    write(tmp_path, text)

    assert run("config", *command.split()).exit_code == 0
    assert shown()["power_control"]["value"] == power_control
