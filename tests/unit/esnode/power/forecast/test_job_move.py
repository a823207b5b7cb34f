"""When a job leaves or enters a capped rack, esnode predicts how the rack's other jobs change in
speed.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.codec import encode_document
from cluster.base.errors import Malformed
from cluster.base.structs import replace
from esnode.jobs.cluster.evacuation.power_gain import ARRIVAL
from esnode.jobs.placement.rules.curves import replay_curve
from esnode.power.forecast.domain_part import Setting
from esnode.power.forecast.job_move import RackLoad
from esnode.power.forecast.model import DemandStep
from tests.support.builders.capacity_nodes import layout, node
from tests.support.builders.cluster_known import node_id

FIRST, SECOND = node_id(1), node_id(2)
BUSY, UNUSED = DemandStep(700, 700, has_process=True), DemandStep(70, 80)


def speed(limit_watts):
    return replay_curve(1.0).work_ratio(limit_watts / 700)


def rack(*gpus, **circuits):
    """Return two nodes that share 400 W. Each has one GPU, given as its demand and its limit."""
    demands = {
        key: replace(node(0), gpus=(replace(node(0).gpus[0], steps=[step], ceiling_watts=limit),))
        for key, (step, limit) in zip((FIRST, SECOND), gpus, strict=True)
    }
    return RackLoad(demands, {"r01": Setting(layout(*demands), 2500), **circuits})


def test_departure_frees_its_watts_for_the_others():
    departure = rack((BUSY, 390), (BUSY, 400)).departure(FIRST, [0])
    assert departure == pytest.approx((400 / 700, speed(600) - speed(400)))


def test_freed_watts_stay_within_a_phase():
    load = rack((BUSY, 400), (BUSY, 400), phase=Setting(layout(SECOND), 1300))
    assert load.departure(FIRST, [0]).freed_gpus == pytest.approx(speed(440) - speed(400))


def test_arrival_gets_an_equal_limit_at_the_others_cost():
    loss = speed(600) - speed(400)
    arrival = rack((BUSY, 600), (UNUSED, 200)).arrival(SECOND, [], 1, 1.0)
    assert arrival == pytest.approx((400 / 700, loss, loss))


def test_allocated_gpu_is_not_free():
    assert rack((BUSY, 600), (UNUSED, 200)).arrival(SECOND, [0], 1, 1.0) is None


def test_no_forecast_while_something_else_sets_the_limits():
    assert rack((BUSY, 300), (BUSY, 300)).departure(FIRST, [0]) is None
    assert rack((BUSY, 300), (UNUSED, 200)).arrival(SECOND, [], 1, 1.0) is None


@given(st.lists(st.integers(-5, 2000) | st.text(max_size=2) | st.none(), max_size=5))
def test_peers_forecast_is_in_range_or_refused(fields):
    try:
        arrival = ARRIVAL.reply.decode(encode_document((1, *fields)))
    except Malformed:
        return
    assert 0 <= (arrival.limit_ratio or 0) <= 1
    assert 0 <= (arrival.worst_loss_ratio or 0) <= 1
