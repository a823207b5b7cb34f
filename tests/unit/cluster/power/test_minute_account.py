"""Each node tracks how much energy its rack has used above or below the budget in the last minute.

Tests that running total, which decides whether the node may burst or must draw less.
"""

import random

import pytest

from cluster.power.minute_account import Member, MinuteAccount

MEMBER = Member(allowance_watts=1000, floor_watts=500, cap_watts=1250)


class Domain:
    """Nodes under one budget, as seen by node 0, which tracks their energy use in the last minute.

    A draw of `...` means that the node's report was lost.
    """

    def __init__(self, member=MEMBER, may_be_free=True):
        self.account = MinuteAccount()
        self._member = member
        self._may_be_free = may_be_free
        self._now = 0

    def run(self, seconds, *draws):
        for _ in range(seconds):
            self._now += 1
            for node, watts in enumerate(draws):
                if watts is not ...:
                    self.account.record(node, watts, self._now)
            self.account.update(
                0,
                dict.fromkeys(range(len(draws)), self._member),
                self._now,
                may_be_free=self._may_be_free,
                settle_seconds=2,
                relay_seconds=0,
            )
        return self.account


def test_restarted_node_is_free_only_after_more_was_saved_than_can_be_owed():
    domain = Domain()

    assert not domain.run(20, 900, 900).is_free
    assert domain.run(10, 900, 900).is_free


def test_stale_draw_ends_freedom_and_leaves_nothing_unused():
    domain = Domain()
    domain.run(30, 1000, 400)

    assert domain.run(2, 1000, ...).is_free
    assert domain.run(2, 1000, ...).extra_ratio == 0


def test_paused_agent_keeps_the_debt_and_adds_the_excess_of_its_pause():
    steady, paused = Domain(), Domain()
    for domain in (steady, paused):
        domain.run(30, 400, 400)
        domain.run(8, 1200, 1200)
    paused._now += 6

    cut_ratio = steady.run(7, 1200, 1200).extra_ratio

    assert cut_ratio < 0
    assert paused.run(1, 1200, 1200).extra_ratio == pytest.approx(cut_ratio)


def test_member_outside_the_pool_neither_gives_nor_takes():
    assert Domain().run(60, 1000, None).extra_ratio == 0
    assert Domain().run(60, None, 400, 1000).extra_ratio == 0


def test_busy_nodes_divide_less_than_the_others_leave_unused():
    account = Domain(may_be_free=False).run(60, 1000, 1000, 750)

    assert account.extra_ratio == pytest.approx(0.1)


@pytest.mark.parametrize(("floor_watts", "is_free"), [(500, True), (800, False)])
def test_excess_needs_room_to_repay_it_beside_a_dead_agent(floor_watts, is_free):
    domain = Domain(MEMBER._replace(floor_watts=floor_watts))
    domain.run(30, 400, 400)

    assert domain.run(1, 1100, 1100).is_free == is_free


def test_node_that_never_drew_on_the_pool_repays_nothing():
    assert Domain().run(10, 1000, 1200).extra_ratio == 0


@pytest.mark.parametrize("seed", range(20))
def test_nodes_that_obey_two_seconds_late_keep_every_minute_within_the_margin(seed):
    rng = random.Random(seed)
    domain = Domain()
    extras = [0.0, 0.0]
    means = []
    while len(means) < 400:
        demands = rng.choices((400, 980, 1050, 1250), (1, 1, 1, 4), k=3)
        for _ in range(rng.choice((1, 3, 10, 50))):
            draws = [min(demand, 1000 * (1 + extras[-2])) for demand in demands]
            extras.append(domain.run(1, *draws).extra_ratio)
            means.append(sum(draws) / 3)

    assert max(sum(means[at : at + 60]) / 60 for at in range(len(means))) < 1015
