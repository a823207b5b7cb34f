"""Tests one node's part in keeping a rack's budget.

It decides which meter readings may trigger a throttle, and draws less to make up for peers that do
not answer.
"""

import random
from dataclasses import replace

import pytest

from cluster.base.ids import NodeId
from cluster.power.domain import PowerDomain
from cluster.power.effects import Effect, EmergencyChanged, PowerAlarm
from cluster.power.ledger.messages import OverloadReport
from cluster.power.units import SHARES_TOTAL
from tests.support.harness.power.stepped_ledgers import (
    DOMAIN_ID,
    NOW,
    A,
    B,
    BenchNode,
    C,
    budget,
    founded_log,
    opened,
)

FIRST, SECOND, THIRD = sorted((A, B, C))


class Bench:
    """The state machine with which one node keeps a rack's budget, in a rack with
    two other nodes.
    """

    def __init__(self, own: NodeId) -> None:
        self.log = founded_log()
        self.node = opened(own, self.log)
        self.effects: list[Effect] = []
        self.part = PowerDomain(
            DOMAIN_ID, self.node.ledger, effects=self.effects, rng=random.Random(1), now=NOW
        )
        self.part.apply_config(self.log.domain_config, NOW)

    def receive_report(self, member: BenchNode, now: float) -> None:
        row = member.ledger.row(now)
        assert row is not None
        self.part.rebalancer.record_report(row, now)

    def cut_to(self, watts: int, now: float) -> int:
        """Lower the budget, while no peer confirms that it has applied the change.

        Return the watts that this node leaves unused a minute later, to make up for those peers.
        """
        self.log.sign(budget(watts))
        self.part.apply_config(self.log.domain_config, now)
        self.part.cover(now + 60.0)
        return self.part.cover_watts


@pytest.mark.parametrize(
    ("witness", "silent", "is_followed"),
    [
        pytest.param(FIRST, (), True, id="the first that is alive"),
        pytest.param(SECOND, (), True, id="the second"),
        pytest.param(THIRD, (), False, id="the third, whose turn it is not"),
        pytest.param(THIRD, (SECOND,), True, id="the third, once another is silent"),
        pytest.param(NodeId(bytes(16)), (), False, id="no member"),
    ],
)
def test_only_designated_meter_readers_can_trigger_a_throttle(
    witness: NodeId, silent: tuple[NodeId, ...], is_followed: bool
) -> None:
    own = FIRST if witness != FIRST else THIRD
    bench = Bench(own)
    for member in (FIRST, SECOND, THIRD):
        if member != own and member not in silent:
            bench.receive_report(opened(member, bench.log), NOW)

    bench.part.handle_overload(witness, OverloadReport(stamp=1 << 40, cut_ppm=100_000), NOW + 1)

    changes = [one for one in bench.effects if isinstance(one, EmergencyChanged)]
    assert bool(changes) == is_followed


@pytest.mark.parametrize(
    ("is_another_alive", "is_believed"),
    [
        pytest.param(False, True, id="nobody else to ask"),
        pytest.param(True, False, id="another reads the meter and says nothing"),
    ],
)
def test_sole_live_member_trusts_its_meter_while_overdraw_lasts(
    is_another_alive: bool, is_believed: bool
) -> None:
    bench = Bench(FIRST)
    other = opened(SECOND, bench.log)
    assert bench.part.config is not None
    cuts = []
    for second in range(1500):
        now = NOW + second
        if is_another_alive:
            bench.receive_report(other, now)
        bench.part.handle_summed_draw(1.05 * bench.part.config.budget_watts, 0.0, now)
        bench.part.advance(now)
        cuts.append(bench.part.emergency.view(now).cut_parts_per_million)

    assert (min(cuts) > 0) == is_believed
    assert any(isinstance(one, PowerAlarm) for one in bench.effects) != is_believed


def test_share_excess_alarm_lasts_as_long_as_the_excess() -> None:
    bench = Bench(A)
    honest = opened(B, bench.log).ledger.row(NOW)
    assert honest is not None
    reported = []
    for second in range(60):
        is_false = second < 40
        row = replace(
            honest,
            stamp=honest.stamp + second + 1,
            shares=SHARES_TOTAL if is_false else honest.shares,
        )
        bench.part.handle_report(row, NOW + second)
        before = len(bench.effects)
        bench.part.trade(NOW + second, settle_seconds=1.0)
        reported.append(any(isinstance(one, PowerAlarm) for one in bench.effects[before:]))

    assert reported[30:40] == [True] * 10
    assert not any(reported[50:])


def test_cover_for_silent_nodes_rises_at_once_and_falls_gradually() -> None:
    bench = Bench(A)  # A owns half of the shares, and no peer reports

    covers = [
        bench.cut_to(900, NOW),
        bench.cut_to(896, NOW + 100),
        bench.cut_to(898, NOW + 200),
        bench.cut_to(960, NOW + 300),
    ]

    assert covers == [50, 52, 52, 20]


@pytest.mark.parametrize(
    ("ratio", "seconds", "is_emergency"),
    [
        pytest.param(0.97, 2, False, id="the meter lags behind the cut"),
        pytest.param(1.05, 2, True, id="above the old budget too"),
        pytest.param(0.97, 30, True, id="the cut never took effect"),
    ],
)
def test_budget_cut_has_a_grace_period_before_emergency(ratio, seconds, is_emergency):
    bench = Bench(FIRST)
    before = bench.part.config.budget_watts
    bench.cut_to(bench.part.config.version.watts // 2, NOW)

    bench.part.handle_summed_draw(ratio * before, 0.0, NOW + seconds)

    assert any(isinstance(one, EmergencyChanged) for one in bench.effects) == is_emergency
