"""Tests how a node's share of a power budget changes when the budget changes or another node joins.

Also covers a node that crashes or loses its stored share.
"""

from cluster.power.ledger.messages import Grant
from cluster.power.ledger.state import BudgetTaken, Complied, MemberAdded
from cluster.power.units import FIRST_EPOCH
from simulations.power.operator import FLOOR_WATTS
from tests.support.harness.power.delayed_ledgers import Bench, BenchNode

FLOORS = 3 * FLOOR_WATTS


def cut(bench: Bench, dynamic_watts: int = 1500) -> BenchNode:
    """Lower the rack's budget, and tell only the first node. Return that node."""
    bench.desk.set_budget(FLOORS + dynamic_watts)
    node = bench.nodes[0]
    node.apply_commands()
    return node


def test_nonmember_has_zero_allowance() -> None:
    bench = Bench(strangers=1)
    node = bench.strangers[0]
    node.start()
    node.persist_all()

    node.apply_commands()

    assert node.waiting == []
    assert node.ledger.row(node.now) is None
    assert node.ledger.allowance_watts == 0


def test_compliance_includes_shares_reserved_for_transfer() -> None:
    bench = Bench()
    node, recipient, _ = bench.begin()
    node.give(recipient, 10**8)
    cut(bench)
    node.persist_all()

    node.bounded(500)
    before = node.written
    node.bounded(350)

    assert before == []
    assert Complied in node.written


def test_compliance_waits_until_the_budget_is_persisted() -> None:
    bench = Bench()
    bench.begin()
    node = cut(bench)

    node.bounded(0)

    assert node.written == [BudgetTaken]


def test_older_budget_version_is_ignored() -> None:
    bench = Bench()
    bench.begin()
    node = cut(bench)
    node.persist_all()

    node.apply_commands(1)

    assert node.written == []
    assert node.ledger.allowance_watts == 500


def test_a_budget_below_the_floors_leaves_nothing_to_share() -> None:
    bench = Bench()
    bench.begin()
    bench.desk.set_budget(FLOORS - 1)

    bench.nodes[0].apply_commands()

    assert bench.nodes[0].ledger.allowance_watts == 0


def test_crash_before_persisting_a_budget_recovers_it_later() -> None:
    bench = Bench()
    bench.begin()
    node = cut(bench)

    node.start()
    node.apply_commands()

    assert BudgetTaken in node.written
    assert node.ledger.allowance_watts == 500


def test_new_member_starts_at_zero_and_can_receive_shares() -> None:
    bench = Bench(strangers=1)
    donor, *_ = bench.begin()
    newcomer = bench.strangers[0]
    bench.desk.join(newcomer.id, "spare0", FIRST_EPOCH)
    for node in bench.nodes:
        node.apply_commands()
        assert node.written == [MemberAdded]
    newcomer.start()
    newcomer.apply_commands()
    bench.settle()

    is_begun = donor.give(newcomer, 10**8)
    bench.settle()

    assert is_begun
    assert newcomer.ledger_state.own_shares == 10**8
    assert newcomer.ledger.allowance_watts == 300


def test_grant_from_unknown_member_is_deferred() -> None:
    bench = Bench(strangers=1)
    donor, other, _ = bench.begin()
    newcomer = bench.strangers[0]
    bench.desk.join(newcomer.id, "spare0", FIRST_EPOCH)
    newcomer.start()
    for node in (donor, newcomer):
        node.apply_commands()
        node.persist_all()
        node.is_low()
        node.persist_all()
    donor.give(newcomer, 10**8)
    donor.is_low()
    donor.persist_all()
    bench.deliver(donor)
    newcomer.persist_all()
    newcomer.is_low()
    newcomer.persist_all()
    newcomer.give(other, 10**7)
    newcomer.is_low()
    newcomer.persist_all()
    grant = newcomer.messages(Grant)[0]

    other.receive(newcomer, grant)
    early = list(other.waiting)
    other.apply_commands()
    other.persist_all()
    other.receive(newcomer, grant)

    assert early == []
    assert len(other.waiting) == 1


def test_quarantine_outlives_a_restart() -> None:
    bench = Bench()
    node = bench.nodes[0]
    node.start(may_found=False)
    node.persist_all()
    node.apply_commands()
    node.persist_all()

    node.start()
    node.apply_commands()
    node.persist_all()

    assert node.ledger.allowance_watts == 0
    assert node.view.quarantine
