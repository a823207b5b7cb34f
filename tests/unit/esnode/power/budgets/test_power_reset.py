"""`esnode power reset` starts a rack's power accounting afresh, after nodes have lost their stored
shares.

Tests its plan, and the one-time tokens that let each node start afresh only once.
"""

import random
from types import SimpleNamespace

import pytest

from cluster.base.errors import Malformed
from cluster.base.structs import replace
from cluster.power.ledger.commands import (
    GenesisCommand,
    Slot,
    decode_power_command,
    encode_power_command,
)
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.state import LedgerState
from cluster.power.units import SHARES_TOTAL, BudgetVersion, PowerDomainId
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.reset import plan_reopening, plan_reset
from esnode.power.rack.reset import ResetTokens
from tests.support.builders.rack_rows import node

RACK = PowerDomainId("rack:r01")
MEMBERS = (node(1), node(2), node(3))
CONFIG = DomainConfig(
    genesis=GenesisCommand(
        domain_id=RACK,
        budget_watts=6000,
        margin_ppm=30_000,
        slots=tuple(Slot(name=f"u{n}", floor_watts=1000, node_id=node(n)) for n in (1, 2, 3)),
        shares=((node(1), SHARES_TOTAL), (node(2), 0), (node(3), 0)),
    ),
    version=BudgetVersion(sequence=1, watts=2820),
    budget_watts=6000,
    budgets=(),
)


def machines(*states):
    return [
        InventoryNode(node_id=node(n), name=f"n{n}", rack="r01", state=state, lowest_watts=900)
        for n, state in enumerate(states, 1)
    ]


FIRST = plan_reset(CONFIG, machines("alive", "alive", "alive"), ())
BEGUN = replace(CONFIG, retired=(FIRST,))


def token_of(tokens, config=BEGUN, *, quarantine="lost", bound_watts=0):
    ledger = SimpleNamespace(domain_id=RACK, quarantine=quarantine, bound_watts=bound_watts)
    return tokens.issue({RACK: config}, SimpleNamespace(ledgers=(ledger,))).get(RACK)


@pytest.fixture
def completed():
    """Run a `power reset` to its end.

    Return each node's one-time tokens for it, and the rack's power configuration afterwards.
    """
    tokens = {member: ResetTokens(random.Random(member)) for member in MEMBERS}
    second = plan_reopening(FIRST, {member: token_of(one) for member, one in tokens.items()})
    return tokens, replace(CONFIG, retired=(FIRST, second))


def test_new_ledgers_hold_all_shares_once_in_a_new_epoch(completed):
    tokens, config = completed

    states = [
        one.redeem(config, LedgerState(node_id=member, domain_id=RACK, incarnation=1))
        for member, one in tokens.items()
    ]

    assert sum(state.own_shares for state in states) == SHARES_TOTAL
    assert {config.members_of(state.epoch) for state in states} == {MEMBERS}
    assert all(state.epoch > config.last_reset.epoch for state in states)
    assert all(state.incarnation > 10_000 and not state.quarantine for state in states)


def test_token_opens_one_ledger_only(completed):
    tokens, config = completed
    assert tokens[node(1)].is_due(config)

    tokens[node(1)].redeem(config, LedgerState(node_id=node(1), domain_id=RACK))

    assert not tokens[node(1)].is_due(config)
    assert token_of(tokens[node(1)], config) is None


def test_restarted_agent_does_not_recognize_its_old_token(completed):
    restarted = ResetTokens(random.Random(0))
    token_of(restarted)

    assert not restarted.is_due(completed[1])


@pytest.mark.parametrize(
    "state", [{"config": CONFIG}, {"quarantine": ""}, {"bound_watts": 1}, {"bound_watts": None}]
)
def test_token_is_withheld_until_the_quarantined_node_is_at_its_floor(state):
    assert token_of(ResetTokens(random.Random(0)), **state) is None


@pytest.mark.parametrize(
    ("states", "off", "message"),
    [
        (("alive", "failed", "alive"), (), "pass --powered-off n2"),
        (("alive", "alive", "alive"), (node(2),), "n2 is reporting"),
        (("alive", "alive", "alive", "failed"), (node(4),), "n4 is not a member"),
        (("failed", "failed", "failed"), MEMBERS, "no node would remain"),
    ],
)
def test_reset_is_refused_unless_each_member_reports_or_is_off(states, off, message):
    with pytest.raises(PowerCommandError, match=message):
        plan_reset(CONFIG, machines(*states), off)


def test_new_node_takes_a_slot_of_a_rack_without_members():
    first = plan_reset(CONFIG, machines("failed", "failed", "failed", "alive"), MEMBERS)

    assert first.added == ((node(4), "u1"),)
    assert decode_power_command(*encode_power_command(first)) == first


def test_second_record_needs_a_token_from_every_node(completed):
    second = completed[1].last_reset
    assert decode_power_command(*encode_power_command(second)) == second

    with pytest.raises(Malformed, match="one token from each"):
        encode_power_command(replace(second, reset_tokens=second.reset_tokens[1:]))
