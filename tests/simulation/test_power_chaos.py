"""Under random faults, the caps never exceed the budget, and each deliberate bug is detected.

For longer runs, use `python -m simulations.power chaos --seeds 500 --jobs 2`, `overlap` or
`mistakes --seeds 40`.
"""

import pytest

from simulations.power.mutants import MUTANTS
from simulations.power.runner import RunRequest, play
from tests.support.harness.slow_cases import seeds, slow_cases

NODES = 16
UNSERVED_RATIO_MAX = 0.07
"""How far a busy node's cap may still be below what it should get, 80 s after the last fault.

The value is a fraction of the budget.
"""
SEEDS_MAX = 8


@pytest.mark.parametrize("seed", seeds(1, slow_count=2, failed=[32]))
def test_caps_never_exceed_the_budget_under_chaos(seed: int) -> None:
    outcome = play(RunRequest(scenario="chaos", nodes=NODES, seed=seed, loss_ratio=0.2))

    assert outcome.violations == ()
    assert outcome.figures["one_epoch_total"] == 1
    assert outcome.figures["quarantined_total"] == 0
    assert outcome.figures["unserved_ratio"] <= UNSERVED_RATIO_MAX  # type: ignore[operator]  # never None


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1))
def test_three_overlapping_node_failures_resolve_to_one_epoch(seed: int) -> None:
    outcome = play(RunRequest(scenario="overlap", nodes=NODES, seed=seed, loss_ratio=0.2))

    assert outcome.violations == ()
    assert outcome.figures["one_epoch_total"] == 1
    assert outcome.figures["quarantined_total"] == 0


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, *slow_cases((3, 4))])
def test_disk_rollbacks_and_a_lying_node_never_break_the_budget(seed: int) -> None:
    outcome = play(RunRequest(scenario="set-back", nodes=NODES, seed=seed, loss_ratio=0.2))

    assert outcome.violations == ()
    assert outcome.figures["one_epoch_total"] == 1
    assert outcome.figures["noticed_total"] != 0
    assert outcome.figures["held_by_a_lie_total"] == 0


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2))
def test_continuous_budget_holds_through_crashes_and_lost_meters(seed):
    outcome = play(RunRequest(scenario="chaos-peak", nodes=6, seed=seed, loss_ratio=0.2))

    assert outcome.violations == ()
    assert outcome.figures["meter_faults_total"] > 0
    assert outcome.figures["highest_minute_ratio"] > 0.8
    assert outcome.figures["pooled_seconds"] > 30
    assert outcome.figures["burst_seconds"] > 5


@pytest.mark.slow
def test_the_chaos_run_commits_layout_changes():
    # Several seeds, because a dead node blocks changes for the rest of its run.
    runs = [play(RunRequest(scenario="chaos", nodes=6, seed=n, loss_ratio=0.2)) for n in (1, 2, 3)]

    assert not any(run.violations for run in runs)
    assert sum(run.figures["changes_committed_total"] for run in runs) >= 9


SLOWLY_CAUGHT = ("refund-on-time-out", "send-before-persist", "run-outside-the-row")
BROKEN_ACCOUNTS = ("account-forgets-debt", "stop-keeps-burst")
"""These show at the end of a run, which a small rack reaches sooner."""


@pytest.mark.slow
@pytest.mark.parametrize(
    "mistake",
    [*(one for one in MUTANTS if one not in SLOWLY_CAUGHT), *slow_cases(SLOWLY_CAUGHT)],
)
def test_chaos_run_detects_each_mutant(mistake: str) -> None:
    nodes = 5 if mistake in BROKEN_ACCOUNTS else NODES
    for seed in range(1, SEEDS_MAX + 1):
        outcome = play(
            RunRequest(scenario="chaos", nodes=nodes, seed=seed, loss_ratio=0.2, mistake=mistake)
        )
        if outcome.violations:
            break

    kinds = {one.promise for one in outcome.violations}
    assert kinds
    # Only broken invariants, and no exception.
    assert kinds <= {"caps", "node", "minted", "lost", "minute"}


@pytest.mark.slow
def test_nodes_stay_at_their_lowest_when_silent_nodes_leave_too_little():
    # This seed parks a node, whose allowance must not go to a peer that would then draw it.
    outcome = play(RunRequest(scenario="chaos-peak", nodes=5, seed=69, loss_ratio=0.2))

    assert outcome.violations == ()
