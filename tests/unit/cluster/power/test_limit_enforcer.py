"""Some nodes may have missed an operator's temporary power limit.

The limit counts as met only if the nodes' reports prove that the rack is below it anyway.
"""

import pytest

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.identity.limit_records import Period
from cluster.power.ledger.state import LedgerState
from cluster.power.limit_enforcer import LimitEnforcer
from cluster.power.rebalancing import Rebalancer
from cluster.power.units import SHARES_TOTAL
from simulations.power.operator import rack_limit
from tests.support.builders.rack_documents import CONFIG, RACK, VERSION, A, B, row_of

C = NodeId(b"c" * 16)
LIMIT_WATTS = 8000
LEVEL_WATTS = CONFIG.layout.shared_watts(LIMIT_WATTS)
TENTH = SHARES_TOTAL // 10


class Observer:
    """The node A, which follows a temporary power limit and judges whether the rack meets it.

    Its peers B and C report their shares of the budget, but have not heard of the limit.
    """

    def __init__(self):
        self.now = 0
        self.rebalancer = Rebalancer()
        self.enforcer = LimitEnforcer(self.rebalancer, settle_seconds=2.0)
        self.enforcer.set_limits((rack_limit(LIMIT_WATTS, Period(0, 600), 0.0),), 0.0, 0.0)

    def is_met(self, tenths, own_level_watts):
        """Return whether node A considers the rack's temporary power limit met, a second later.

        In that second, nodes A, B and C report how many tenths of the budget each holds.
        """
        self.now += 1
        own, *peers = (
            row_of(node_id, shares=count * TENTH, stamp=self.now)
            for node_id, count in zip((A, B, C), tenths, strict=True)
        )
        for row in peers:
            self.rebalancer.record_report(row, self.now)
        own = replace(own, version=replace(VERSION, watts=own_level_watts))
        state = LedgerState(node_id=A, domain_id=RACK, members=(A, B, C))
        self.enforcer.update(CONFIG, state, own, self.now)
        return self.enforcer.compliance.is_within(LEVEL_WATTS)


@pytest.mark.parametrize("steady_seconds", [0, 10])
def test_shares_that_move_between_unconfirmed_nodes_do_not_make_a_limit_met(steady_seconds):
    observer = Observer()
    for _ in range(steady_seconds):
        assert not observer.is_met((5, 5, 0), LEVEL_WATTS)

    # B has given everything to C, whose report does not show that yet.
    assert not observer.is_met((5, 0, 0), LEVEL_WATTS)


def test_shares_that_cannot_have_reached_an_unconfirmed_node_count_at_the_limit():
    observer = Observer()
    covering_watts = (10 * LEVEL_WATTS - 2 * VERSION.watts) // 8
    for _ in range(10):
        observer.is_met((8, 1, 1), covering_watts - 200)

    assert observer.is_met((7, 1, 1), covering_watts - 200)
