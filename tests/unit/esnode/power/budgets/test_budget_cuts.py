"""Automation never raises a power budget that an operator has lowered by hand."""

from types import SimpleNamespace

import pytest

from cluster.base.ids import OperatorId
from cluster.base.structs import replace
from cluster.identity.operator_log import OperatorLog
from cluster.identity.permissions import OperatorRole, Permissions
from cluster.power.ledger.commands import BudgetSet
from cluster.power.units import WATTS_MAX
from esnode.power.budgets.cuts import within_cut
from tests.support.builders.power_documents import RACK, Log, founded

HELM = OperatorId(b"h" * 16)


def allowed(log, watts, peak=None, *, own=(), role=OperatorRole.OPERATOR):
    """Return the budget that an automated tool may set when it wants `watts`, given the earlier
    commands.

    `own` has the indexes of the commands in `log` that this tool signed itself.
    """
    signer = SimpleNamespace(name="helm", permissions=Permissions(role=role))
    records = [
        replace(signed, record=replace(signed.record, signed_by=HELM)) if index in own else signed
        for index, signed in enumerate(log.records)
    ]
    signed = OperatorLog(records=tuple(records), operators={HELM: signer})
    return within_cut(watts, peak, config=log.domain_config(), log=signed, signer=signer)


def log_of(*budgets):
    log = Log()
    log.say(founded(budget=20_000))
    for budget in budgets:
        watts, peak = budget if isinstance(budget, tuple) else (budget, None)
        log.say(BudgetSet(domain_id=RACK, budget_watts=watts, peak_watts=peak))
    return log


@pytest.mark.parametrize(
    ("history", "own", "declared", "expected"),
    [
        ((), (), 25_000, 25_000),
        ((15_000,), (), 20_000, 15_000),
        ((15_000,), (), 25_000, 15_000),
        ((15_000,), (), 10_000, 10_000),
        ((15_000, 18_000), (), 20_000, 18_000),
        ((15_000, 20_000), (), 25_000, 25_000),
        ((15_000,), (1,), 20_000, 20_000),
        ((15_000, 10_000), (2,), 20_000, 15_000),
        ((WATTS_MAX, 15_000), (), 20_000, 15_000),
        ((WATTS_MAX, 20_000), (), 25_000, 25_000),
    ],
)
def test_budget_is_raised_only_if_no_cut_is_in_force(history, own, declared, expected):
    assert allowed(log_of(*history), declared, own=own) == (expected, None)


def test_cut_signed_with_a_shared_admin_key_is_kept():
    assert allowed(log_of(15_000), 20_000, own=(1,), role=OperatorRole.ADMIN) == (15_000, None)


def test_removed_peak_is_not_restored():
    assert allowed(log_of((20_000, 25_000)), 20_000, 26_000) == (20_000, 26_000)
    assert allowed(log_of((20_000, 25_000), 20_000), 20_000, 25_000) == (20_000, None)


def test_cut_on_another_branch_is_kept():
    log = log_of(15_000)
    log.say(BudgetSet(domain_id=RACK, budget_watts=22_000), after=log.records[0])

    assert allowed(log, 22_000) == (15_000, None)
