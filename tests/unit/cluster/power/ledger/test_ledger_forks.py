"""Tests operator commands that were signed concurrently and conflict.

Either both create the same rack's budget, or they give the same place in a budget to two nodes.
"""

from cluster.identity.operator_records import SignedRecord
from cluster.power.ledger.commands import BudgetSet, JoinCommand, RetireCommand
from cluster.power.ledger.domain_config import DomainConfig, read_domain_configs
from cluster.power.units import FIRST_EPOCH
from tests.support.harness.power.stepped_ledgers import (
    DOMAIN_ID,
    NOW,
    A,
    B,
    BenchNode,
    C,
    D,
    E,
    OperatorsLog,
    budget,
    founded_log,
    genesis,
)

TENTH = 10**8


class Fork:
    """Two concurrent operator commands, which both create the rack's budget but divide it
    differently.
    """

    def __init__(self) -> None:
        self.log = OperatorsLog()
        self.root = self.log.sign(budget(1000))
        self.high = self.log.sign(genesis({A: 7 * TENTH, B: 2 * TENTH, C: TENTH}), after=self.root)
        self.low = self.log.sign(genesis({A: TENTH, B: 8 * TENTH, C: TENTH}), after=self.root)

    def domain_config(self, *records: SignedRecord) -> DomainConfig:
        """Return the rack's power configuration after the log's first command and these further
        commands.
        """
        ordered = sorted((self.root, *records), key=lambda one: (one.record.sequence, one.hash))
        return read_domain_configs(ordered)[DOMAIN_ID]


def receive(node: BenchNode, config: DomainConfig) -> None:
    node.take(node.ledger.apply_config(config, NOW))
    node.persist_all()


def test_shares_of_two_geneses_are_never_both_in_force() -> None:
    fork = Fork()
    nodes = [BenchNode(one) for one in (A, B, C)]
    for node, received in zip(nodes, (fork.high, fork.low, fork.low), strict=True):
        receive(node, fork.domain_config(received))

    whole = fork.domain_config(fork.high, fork.low)
    for node in nodes:
        receive(node, whole)

    assert sum(node.ledger.allowance_watts for node in nodes) <= whole.version.watts
    assert any("creates the budget on each branch" in line for line in whole.alarms)
    held = [node for node in nodes if node.ledger.allowance_watts == 0]
    assert all("superseded budget record" in node.alarms[-1] for node in held)


def test_no_account_opens_while_two_genesis_records_conflict() -> None:
    fork = Fork()
    node = BenchNode(A)

    receive(node, fork.domain_config(fork.high, fork.low))

    assert not node.ledger.state.is_open


def test_budget_that_voids_a_branch_resolves_the_genesis_conflict() -> None:
    fork = Fork()
    settled = fork.log.sign(budget(900, settles=[fork.high]), after=fork.low)
    node, other = BenchNode(A), BenchNode(B)
    receive(other, fork.domain_config(fork.high))

    config = fork.domain_config(fork.high, fork.low, settled)
    for one in (node, other):
        receive(one, config)

    assert config.genesis.shares[0] == (A, TENTH)
    assert not config.is_contested
    assert node.ledger.state.own_shares == TENTH
    assert other.ledger.allowance_watts == 0


def test_a_second_genesis_after_the_first_is_ignored() -> None:
    log = founded_log()
    log.sign(genesis({A: TENTH, B: 8 * TENTH, C: TENTH}))

    assert log.domain_config.genesis.shares[0] == (A, 5 * TENTH)
    assert not log.domain_config.is_contested
    assert "the budget already exists" in log.domain_config.alarms[0]


def test_first_of_two_joins_gets_the_slot() -> None:
    log = OperatorsLog()
    founded = genesis()
    log.sign(founded)
    for node_id in (D, E):
        log.sign(JoinCommand(domain_id=DOMAIN_ID, node_id=node_id, slot="u0", epoch=FIRST_EPOCH))

    config = log.domain_config

    assert [slot.node_id for slot in config.slots] == [A, B, C]
    assert len(config.alarms) == 2
    assert "slot u0 is not free" in config.alarms[0]


def test_member_without_a_slot_is_limited_to_the_floor() -> None:
    log = founded_log()
    log.sign(JoinCommand(domain_id=DOMAIN_ID, node_id=D, slot="u0", epoch=FIRST_EPOCH))
    node = BenchNode(D)
    node.apply_log(log)
    node.persist_all()

    assert node.ledger.state.is_open
    assert node.ledger.allowance_watts == 0
    assert not log.domain_config.has_slot(D)


def test_released_slot_can_be_reused() -> None:
    log = founded_log()
    log.sign(
        RetireCommand(
            domain_id=DOMAIN_ID,
            epoch=FIRST_EPOCH,
            rank=0,
            members=(A, B, C),
            retired=(C,),
            added=((D, "u2"),),
        )
    )
    log.sign(
        RetireCommand(
            domain_id=DOMAIN_ID,
            epoch=FIRST_EPOCH,
            rank=1,
            members=(A, B, C),
            retired=(C,),
            added=((E, "u2"),),
        )
    )

    assert log.domain_config.alarms == ()
    assert [slot.node_id for slot in log.domain_config.slots] == [A, B, E]


def test_join_to_an_occupied_slot_gets_no_slot() -> None:
    log = founded_log()
    log.sign(
        RetireCommand(
            domain_id=DOMAIN_ID,
            epoch=FIRST_EPOCH,
            rank=0,
            members=(A, B, C),
            retired=(C,),
            added=((D, "u0"), (E, "u9")),
        )
    )

    assert len(log.domain_config.alarms) == 2
    assert not log.domain_config.has_slot(D)
    assert not log.domain_config.has_slot(E)


def test_budget_below_the_floors_raises_alarm() -> None:
    log = founded_log()
    log.sign(BudgetSet(domain_id=DOMAIN_ID, budget_watts=200))

    assert log.domain_config.version.watts == 0
    assert "below the floors" in log.domain_config.alarms[0]


def test_alarm_of_a_hold_ends_with_the_hold() -> None:
    fork = Fork()
    node = BenchNode(A)
    receive(node, fork.domain_config(fork.high))
    receive(node, fork.domain_config(fork.low))
    assert "superseded budget record" in node.ledger.view().alarms[-1]

    receive(node, fork.domain_config(fork.high))

    assert node.ledger.view().alarms == ()
