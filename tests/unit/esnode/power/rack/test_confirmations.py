"""A node that is down may have missed a lowered budget.

Its peers assume the highest budget since the last one that it confirmed. Tests that rule, and the
file that stores the confirmations.
"""

from types import SimpleNamespace

import pytest

from cluster.power.confirmed import highest_budget_watts
from cluster.power.units import BudgetVersion
from esnode.power.rack.confirmations import ConfirmationStore
from tests.support.builders.power_documents import Log, founded

VERSIONS = [
    BudgetVersion(sequence=sequence, watts=watts)
    for sequence, watts in ((2, 900), (3, 300), (5, 600), (6, 400))
]


@pytest.mark.parametrize(("sequence", "watts"), [(0, 900), (3, 600), (6, 400), (4, 900), (7, 900)])
def test_absent_member_counts_at_the_highest_budget_since_its_confirmation(sequence, watts):
    assert highest_budget_watts(VERSIONS, None, sequence) == watts


def config_of(watts):
    log = Log()
    log.say(founded(budget=watts))
    return log.domain_config()


def reloaded(folder, config):
    store = ConfirmationStore()
    store.load(folder)
    return store.of([config])[config.domain_id]


def test_confirmation_survives_a_restart_but_not_a_new_genesis(tmp_path):
    config = config_of(20_000)
    member = config.holders[0]
    fact = SimpleNamespace(row=SimpleNamespace(version=VERSIONS[1]))
    store = ConfirmationStore()
    assert store.update([config], {(config.domain_id, member): fact})
    store.save(tmp_path)

    assert not store.update([config], {})
    assert reloaded(tmp_path, config) == {member: 3}
    assert reloaded(tmp_path, config_of(21_000)) == {}


@pytest.mark.parametrize("data", [b"", b"\xff", b"[]", b'{"format": 1, "sequences": {"\xff": 3}}'])
def test_damaged_file_confirms_nothing(tmp_path, data):
    (tmp_path / "confirmed-budgets.json").write_bytes(data)

    assert reloaded(tmp_path, config_of(20_000)) == {}
