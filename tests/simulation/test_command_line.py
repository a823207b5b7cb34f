"""The output and exit codes of `python -m simulations`."""

import json
import subprocess
import sys

import pytest

from simulations.__main__ import main
from simulations.driver import OK, USAGE, VIOLATED
from simulations.harness import ScenarioContext
from simulations.scenarios import SCENARIOS, Scenario
from tests.architecture.source_files import ROOT
from tests.support.harness.slow_cases import slow_cases


def fail(stage: ScenarioContext) -> None:
    """A scenario that violates a requirement."""
    stage.settle()
    stage.require(False, "the sky has fallen")
    stage.measure(skies=0)


def raise_unexpected_error(stage: ScenarioContext) -> None:
    """A scenario that raises an unexpected exception."""
    stage.settle()
    raise KeyError("no such thing")


BROKEN = {
    "fail": Scenario(name="fail", script=fail),
    "stumble": Scenario(name="stumble", script=raise_unexpected_error),
}


def test_the_list_names_every_scenario_and_says_what_happens(
    capsys: pytest.CaptureFixture[str],
) -> None:
    code = main(["list"])

    lines = capsys.readouterr().out.splitlines()
    assert code == OK
    assert {line.split()[0] for line in lines} > {*SCENARIOS, "power/chaos", "migration/storm"}
    assert all(len(line.split()) > 4 for line in lines)


def test_a_run_is_reported_as_a_document_with_its_schema(
    capsys: pytest.CaptureFixture[str],
) -> None:
    code = main(["run", "mass-join", "--nodes", "4", "--seed", "5", "--json"])

    document = json.loads(capsys.readouterr().out)
    assert code == OK
    assert set(document) == {
        "schema", "scenario", "nodes", "seed", "ok", "violations", "violations_total",
        "trace_digest", "virtual_seconds", "wall_seconds", "figures",
    }  # fmt: skip
    assert document["schema"] == "esnode.simulation/1"
    assert (document["scenario"], document["nodes"], document["seed"]) == ("mass-join", 4, 5)
    assert (document["ok"], document["violations"]) == (True, [])
    assert document["figures"]["all_see_all_seconds"] < 3.0


def test_multiple_seeds_print_one_report_per_line(capsys: pytest.CaptureFixture[str]) -> None:
    code = main(["run", "mass-join", "--nodes", "3", "--seed", "5", "--seeds", "3", "--json"])

    seeds = [json.loads(line)["seed"] for line in capsys.readouterr().out.splitlines()]
    assert code == OK
    assert seeds == [5, 6, 7]


def test_default_output_is_a_table(capsys: pytest.CaptureFixture[str]) -> None:
    code = main(["run", "mass-join", "--nodes", "4"])

    lines = capsys.readouterr().out.splitlines()
    assert code == OK
    assert lines[0].startswith("mass-join, 4 nodes, seed 1: ok (")
    assert any(line.split()[0] == "all_see_all_seconds" for line in lines)


def test_violation_exits_1_with_a_reproduce_command(
    capsys: pytest.CaptureFixture[str],
) -> None:
    code = main(["run", "fail", "--nodes", "3", "--seed", "9"], BROKEN)

    lines = capsys.readouterr().out.splitlines()
    assert code == VIOLATED
    assert lines[0].startswith("fail, 3 nodes, seed 9: FAILED (")
    assert lines[-2] == "  ! 4.000 s  all: the sky has fallen"
    assert lines[-1] == "  to repeat: python -m simulations run fail --nodes 3 --seed 9"


def test_json_mode_prints_the_reproduce_command_on_stderr(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("simulations.driver.monotonic_seconds", lambda: 0.0)  # no progress lines

    code = main(["run", "fail", "--nodes", "3", "--json"], BROKEN)

    said = capsys.readouterr()
    violation = {"at_seconds": 4.0, "node": "all", "what": "the sky has fallen"}
    assert code == VIOLATED
    assert json.loads(said.out)["violations"] == [violation]
    assert said.err == "to repeat: python -m simulations run fail --nodes 3 --seed 1\n"


def test_exception_is_reported_as_violation_with_location(
    capsys: pytest.CaptureFixture[str],
) -> None:
    code = main(["run", "stumble", "--nodes", "3"], BROKEN)

    said = capsys.readouterr().out
    assert code == VIOLATED
    assert "KeyError at test_command_line.py:" in said
    assert "no such thing" in said


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        pytest.param("run moonrise", "unknown scenario 'moonrise'; choose from:", id="unknown"),
        pytest.param("run crash --nodes 1", "--nodes '1': expected an integer >= 2", id="one"),
        pytest.param("run crash --nodes 3", "crash supports 4 to 10000 nodes", id="too-few"),
        pytest.param("run crash --nodes 10001", "at most 10000", id="too-many"),
        pytest.param("run loss --nodes 9999", "loss supports 2 to 2000 nodes", id="too-heavy"),
        pytest.param("run crash --nodes ten", "--nodes 'ten': expected an integer", id="no-number"),
        pytest.param("run crash --seed x", "--seed 'x': expected an integer >= 0", id="bad-seed"),
        pytest.param("run crash --seeds 0", "--seeds '0': expected an integer >= 1", id="no-seeds"),
    ],
)
def test_a_wrong_command_line_is_one_clear_line_and_code_2(
    arguments: str, complaint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    code = main(arguments.split())

    said = capsys.readouterr()
    assert code == USAGE
    assert said.out == ""
    assert complaint in said.err
    assert len(said.err.splitlines()) == 1


@pytest.mark.parametrize("arguments", ["", "run", "run crash --no-such-option"])
def test_argparse_error_is_one_line(arguments: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        main(arguments.split())

    assert ended.value.code == USAGE
    assert len(capsys.readouterr().err.splitlines()) == 1


def test_help_shows_an_example(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["--help"])

    assert ended.value.code == OK
    assert "python -m simulations run crash" in capsys.readouterr().out


@pytest.mark.parametrize("scenario", ["mass-join", "power/cut", "migration"])
def test_run_covers_every_simulator(scenario, capsys):
    code = main(["run", "--nodes", "4", scenario, "--seeds", "2", "--jobs", "2", "--json"])

    runs = [json.loads(line) for line in capsys.readouterr().out.splitlines()[:2]]
    name = scenario.rpartition("/")[2]
    assert code == OK
    assert [(run["scenario"], run["seed"]) for run in runs] == [(name, 1), (name, 2)]


@pytest.mark.parametrize(
    "command",
    [
        "simulations run mass-join --nodes 4",
        *slow_cases(["simulations.migration recovery --nodes 4"]),
    ],
)
def test_command_runs_its_seeds_in_several_processes(command):
    """Unlike a call of `main`, a command defines its functions in the module `__main__`."""
    words = [sys.executable, "-m", *command.split(), "--seeds", "2", "--jobs", "2"]

    assert subprocess.run(words, cwd=ROOT, timeout=100, check=False).returncode == OK
