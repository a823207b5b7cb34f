"""Tests the progress line that a command shows while it waits for several budgets to
take effect.
"""

import pytest

from esnode.sdk.base.rollout import BudgetGoal, Rollout, SiteGoal, rollout
from esnode.sdk.base.watch import Watch

HOLDS = Rollout(reason="", holds=True)
SHADOW = Rollout(reason="", is_shadow=True)
STUCK = Rollout(reason="", is_stuck=True)


@pytest.mark.parametrize(
    ("results", "line"),
    [
        ([HOLDS, HOLDS], "2 of 2 budgets hold"),
        ([SHADOW, SHADOW], "2 budgets are set in shadow mode (observed, not enforced)"),
        (
            [HOLDS, STUCK, SHADOW],
            "1 budget is set in shadow mode (observed, not enforced); 1 of 2 other budgets hold",
        ),
    ],
)
def test_budget_in_shadow_mode_counts_neither_as_held_nor_as_failed(results, line):
    watch = Watch(None, [BudgetGoal("rack:r01", 1)] * len(results), "budgets hold")
    watch.results = results

    assert watch.check() == (True, line)


def test_site_in_shadow_mode_is_set_but_not_enforced():
    status = {"racks": [{"id": "r01", "domain": {"grade": "C", "is_shadow": True}}]}

    result = rollout(SiteGoal(["rack:r01"]), status)

    assert result.reason == "all budgets are set; in shadow mode, and so not enforced: r01"
    assert not result.holds
