"""Tests the scenarios of the rack power simulator, `python -m simulations.power`.

The tests cover the figures that they measure, their reports and their exit codes.
"""

import json

import pytest

from simulations.driver import OK, USAGE, VIOLATED
from simulations.power.__main__ import main
from simulations.power.checker import Violation
from simulations.power.outcome import Outcome, Summary
from simulations.power.runner import RunRequest, play
from simulations.power.scenarios import SCENARIOS

SECONDS_MAX = {
    "shift": ("to_98_percent_seconds", 60.0),
    "cut": ("to_the_new_budget_seconds", 4.0),
    "cut-two-dead": ("to_the_new_budget_seconds", 8.0),
    "retire": ("all_in_the_new_epoch_seconds", 5.0),
    "retire-absent": ("all_in_the_new_epoch_seconds", 36.0),
    "partition": ("each_half_to_90_percent_seconds", 8.0),
    "emergency": ("below_the_budget_seconds", 3.0),
    "two-operators": ("to_the_lower_budget_seconds", 5.0),
    "two-feeds": ("to_the_lower_feed_seconds", 4.0),
}
"""Time limits far above the measured times, which only a hang would exceed."""


@pytest.mark.parametrize("name", SECONDS_MAX)
def test_scenario_without_chaos_meets_its_deadline_and_invariants(name: str) -> None:
    figure, most = SECONDS_MAX[name]

    outcome = play(RunRequest(scenario=name, nodes=8, seed=3, loss_ratio=0.2))

    seconds = outcome.figures[figure]
    assert outcome.violations == ()
    assert seconds is not None
    assert seconds <= most


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_heterogeneous_rack_keeps_its_budget_under_chaos(seed: int) -> None:
    outcome = play(RunRequest(scenario="mixed", nodes=8, seed=seed, loss_ratio=0.2))

    assert outcome.violations == ()
    assert outcome.figures["one_epoch_total"] == 1
    assert outcome.figures["quarantined_total"] == 0


def test_concurrent_operator_commands_alarm_and_are_resolved() -> None:
    outcome = play(RunRequest(scenario="two-operators", nodes=8, seed=5, loss_ratio=0.2))

    assert outcome.violations == ()
    assert outcome.figures["not_alarmed_total"] == 0
    assert outcome.figures["settled_seconds"] is not None


@pytest.mark.slow
def test_one_feed_carries_the_load_after_losing_the_other() -> None:
    outcome = play(RunRequest(scenario="two-feeds", nodes=8, seed=5, loss_ratio=0.2))

    carried = outcome.figures["carried_by_one_feed_ratio"]
    assert outcome.violations == ()
    assert carried is not None
    assert carried <= 1.0
    assert outcome.figures["restored_seconds"] is not None


def test_siblings_of_a_gang_are_equally_fast() -> None:
    outcome = play(RunRequest(scenario="gang", nodes=8, seed=2, loss_ratio=0.2))

    spread, wasted = (outcome.figures[name] for name in ("spread_in_a_gang_ratio", "wasted_ratio"))
    assert outcome.violations == ()
    assert spread is not None
    assert spread <= 0.05
    assert wasted is not None
    assert wasted <= 0.02


@pytest.mark.slow
def test_served_watts_are_close_to_an_ideal_controller() -> None:
    outcome = play(RunRequest(scenario="contrasts", nodes=8, seed=1, loss_ratio=0.2))

    ours = outcome.figures["ours_of_central_ratio"]
    assert outcome.violations == ()
    assert ours is not None
    assert ours >= 0.97
    assert outcome.figures["ours_could_draw_too_much_seconds"] == 0


@pytest.mark.slow
def test_a_run_is_repeated_exactly_by_its_seed() -> None:
    ticket = RunRequest(scenario="overlap", nodes=8, seed=11, loss_ratio=0.2)

    assert play(ticket) == play(ticket)


def test_list_names_every_scenario(capsys: pytest.CaptureFixture[str]) -> None:
    code = main(["list"])

    names = [line.split()[0] for line in capsys.readouterr().out.splitlines() if line]
    assert code == OK
    assert set(SCENARIOS) <= set(names)


def test_json_output_is_one_run_per_line_plus_a_summary(
    capsys: pytest.CaptureFixture[str],
) -> None:
    code = main(["cut", "--nodes", "8", "--seeds", "2", "--seed", "5", "--json"])

    *runs, total = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert code == OK
    assert [one["seed"] for one in runs] == [5, 6]
    assert all(one["ok"] and one["schema"] == "esnode.power-simulation/1" for one in runs)
    assert (total["summary_of"], total["seeds_total"]) == ("cut", 2)
    assert total["figures"]["to_the_new_budget_seconds"]["never_total"] == 0


def test_mutant_failure_prints_the_reproduce_command(
    capsys: pytest.CaptureFixture[str],
) -> None:
    code = main(["shift", "--nodes", "8", "--mistake", "grant-before-lowering"])

    text = capsys.readouterr().out
    assert code == VIOLATED
    assert "FAILED in 1" in text
    assert "to repeat: python -m simulations.power shift --nodes 8 --seed 1 --loss 0.2" in text
    assert "--mistake grant-before-lowering" in text


def test_a_plan_can_be_explored_from_the_command_line(capsys: pytest.CaptureFixture[str]) -> None:
    code = main(["explore", "--plan", "budget", "--states", "200"])

    assert code == OK
    assert "states (state limit reached)" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        pytest.param(["chaos", "--nodes", "2"], "4 to 200", id="too few nodes"),
        pytest.param(["chaos", "--loss", "1"], "0 to 0.9", id="all is lost"),
        pytest.param(["chaos", "--seeds", "0"], "--seeds must be at least 1", id="no seed"),
        pytest.param(["chaos", "--mistake", "haste"], "unknown mutant", id="a mistake"),
        pytest.param(["explore", "--plan", "all"], "unknown plan 'all'", id="a plan"),
    ],
)
def test_invalid_arguments_give_one_line_error(
    arguments: list[str], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    code = main(arguments)

    error = capsys.readouterr().err
    assert code == USAGE
    assert words in error
    assert error.count("\n") == 1


def test_unknown_scenario_gives_one_line_error(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["earthquake"])

    assert ended.value.code == USAGE
    assert capsys.readouterr().err.count("\n") == 1


def test_a_summary_ranks_figures_and_adds_up_totals() -> None:
    runs = [
        Outcome(
            scenario="shift",
            nodes=16,
            seed=seed,
            loss_ratio=0.0,
            violations=(Violation(1.5, "caps", "2 W in force, 1 W allowed"),) if seed == 3 else (),
            violations_total=4 if seed == 3 else 0,
            virtual_seconds=1.0,
            figures={"seconds": None if seed == 2 else float(seed), "events_total": 10},
        )
        for seed in range(1, 6)
    ]

    summary = Summary(outcomes=runs, wall_seconds=1.0)

    figures = summary.document()["figures"]
    assert figures == {
        "seconds": {"p50": 4.0, "p95": 5.0, "p99": 5.0, "mean": 3.25, "never_total": 1},
        "events_total": 50,
    }
    assert summary.broken == [runs[2]]
    assert "seed 3, 1.500 s, caps: 2 W in force, 1 W allowed (4 in all)" in summary.table()
