"""The order of a budget's records keeps a bound in force wherever a command is interrupted."""

import pytest

from cluster.power.ledger.fallback import Fallback
from esnode.power.budgets.order import Stage, fallback_stage, in_order


@pytest.mark.parametrize("stage", [Stage.BUDGET, Stage.CREATE_RACK, Stage.LOWER, Stage.RAISE])
def test_fallback_is_set_before_a_budget_and_removed_after_it(stage):
    steps = [
        (fallback_stage(None), "remove"),
        (stage, "budget"),
        (fallback_stage(Fallback(2000, ("a", "b"))), "set"),
    ]

    assert in_order(steps) == ["set", "budget", "remove"]


def test_steps_of_one_stage_keep_their_order():
    steps = [(Stage.RAISE, "z"), (Stage.RAISE, "a"), (Stage.LOWER, "m")]

    assert in_order(steps) == ["m", "z", "a"]
