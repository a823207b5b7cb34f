"""Under random faults, a migrating job never runs twice, is never lost, and finally settles.

For longer runs, use `python -m simulations.migration storm --seeds 1000`, `mistakes` or `explore`.
"""

import pytest

from simulations.migration.__main__ import play
from simulations.migration.bounded_model import PLANS, MigrationModel
from simulations.migration.mutants import MUTANTS, UnconfirmedRecoveryNode
from simulations.migration.recovery_model import RECOVERY_PLANS, RecoveryModel
from simulations.migration.recovery_node import RecoveryNode
from simulations.migration.shortage import compare
from simulations.model_checker import ModelChecker
from tests.support.harness.slow_cases import seeds, slow_cases


@pytest.mark.parametrize("seed", seeds(10, first=0, slow_count=20))
def test_chaos_never_duplicates_or_loses_a_job(seed: int) -> None:
    report = play(6, seed)

    assert report.is_ok, report.table()


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, first=0))
def test_combined_chaos_keeps_job_and_power_invariants(seed: int) -> None:
    report = play(6, seed, has_power=True)

    assert report.is_ok, report.table()


def test_chaos_run_includes_migrations_and_agent_kills() -> None:
    figures = [play(6, seed).figures for seed in range(5)]

    for name in ("moves_done", "crashes", "reboots", "refusals"):
        assert sum(int(one[name] or 0) for one in figures) > 5, name


def test_chaos_run_is_reproducible_from_its_seed() -> None:
    first, again = play(6, 3), play(6, 3)

    assert first.trace_digest == again.trace_digest
    assert first.figures == again.figures


@pytest.mark.parametrize("name", MUTANTS)
def test_chaos_run_detects_each_mutant(name: str) -> None:
    assert any(not play(6, seed, MUTANTS[name]).is_ok for seed in range(10))


QUICK = ("move", "move-refused", "move-reboot")
LONGER = [name for name in PLANS if name not in QUICK]


@pytest.mark.parametrize("name", QUICK)
def test_no_event_order_violates_an_invariant(name: str) -> None:
    found = ModelChecker(name, MigrationModel(PLANS[name])).explore(100_000)

    assert found.violations == ()
    assert found.is_complete
    assert found.states_total > 500


@pytest.mark.parametrize("name", LONGER)
def test_long_plans_keep_invariants_in_their_first_states(name: str) -> None:
    found = ModelChecker(name, MigrationModel(PLANS[name])).explore(2000)

    assert found.violations == ()
    assert found.states_total >= 2000


@pytest.mark.slow
@pytest.mark.parametrize("name", LONGER)
def test_long_plans_keep_invariants_in_all_states(name: str) -> None:
    found = ModelChecker(name, MigrationModel(PLANS[name])).explore(2_000_000)

    assert found.violations == ()
    assert found.is_complete


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("answer-before-persist", "no node owns the job"),
        ("hand-over-not-durable", "ownership token at once"),
        ("stop-not-proved", "at once"),
    ],
)
def test_explorer_detects_a_mutant_and_gives_its_trace(name: str, words: str) -> None:
    found = ModelChecker("move", MigrationModel(PLANS["move"], make=MUTANTS[name])).explore(100_000)

    what, events = found.violations[0]
    assert words in what
    assert events[0][0] == "begin"


@pytest.mark.parametrize("first", seeds(1, first=0))
def test_jobs_of_a_destroyed_node_are_recovered_once(first: int) -> None:
    reports = [play(6, seed, RecoveryNode) for seed in range(first, first + 5)]

    assert [report.table() for report in reports if not report.is_ok] == []
    assert any(report.figures["recovered"] for report in reports)


@pytest.mark.parametrize("name", ["recover", "recover-twice", *slow_cases(["recover-worst"])])
def test_no_event_order_duplicates_or_loses_a_recovered_job(name: str) -> None:
    found = ModelChecker(name, RecoveryModel(RECOVERY_PLANS[name])).explore(2_000_000)

    assert found.violations == ()
    assert found.is_complete


@pytest.mark.parametrize("name", ["recover", "recover-twice"])
def test_explorer_detects_an_unconfirmed_recovery(name: str) -> None:
    model = RecoveryModel(RECOVERY_PLANS[name], make=UnconfirmedRecoveryNode)

    what, events = ModelChecker(name, model).explore(100_000).violations[0]

    assert "at once" in what
    assert {"destroy", "recover", "take"} <= {event[0] for event in events}


def test_migration_from_a_starved_rack_beats_capping_or_is_skipped() -> None:
    slight, moderate, much = compare((0.005, 0.15, 0.3))

    assert slight.moves == 0
    assert slight.moving_ratio == slight.capping_ratio
    assert moderate.moving_ratio > moderate.capping_ratio + 0.05
    assert much.moves > 0
    assert much.moving_ratio > much.capping_ratio + 0.05
