"""Tests capacity predictions for a rack that is also under its row's or site's budget.

Also tests the predicted slowdown of the busiest period and of the slowest job.
"""

import pytest

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.ledger.commands import Slot
from cluster.power.ledger.layout import Layout
from esnode.power.forecast.domain_part import Setting
from esnode.power.forecast.model import DemandStep, GpuDemand, NodeDemand
from esnode.power.forecast.nested import JointPrediction, budget_parts
from esnode.power.forecast.rack import predict_rack

FLOOR_WATTS = 700
BUSY, OTHER, IDLE, UNUSED = (NodeId(bytes([number]) * 16) for number in range(4))


def node(*watts, job=""):
    steps = [DemandStep(one, one, job, has_process=one > 70) for one in watts]
    gpu = GpuDemand(lowest_watts=200, highest_watts=700, steps=steps)
    return NodeDemand(floor_watts=700, lowest_watts=700, highest_watts=1200, gpus=(gpu,))


def setting(node_ids, shared_watts):
    slots = tuple(Slot(name=one.hex(), floor_watts=FLOOR_WATTS, node_id=one) for one in node_ids)
    return Setting(Layout(margin_ppm=0, slots=slots), FLOOR_WATTS * len(slots) + shared_watts)


DEMANDS = {BUSY: node(700), OTHER: node(700), IDLE: node(70), UNUSED: node(70)}
ROW = setting(DEMANDS, 1000)
RACKS = {"r01": setting([BUSY, OTHER], 600), "r02": setting([IDLE, UNUSED], 600)}


def speed_alone(one, node_ids):
    demands = {node_id: DEMANDS[node_id] for node_id in node_ids}
    return predict_rack(one.layout, one.budget_watts, demands).speed_ratio


def test_row_gives_a_rack_no_more_than_the_racks_own_budget():
    parts = budget_parts(RACKS)
    demands = {key: replace(one, budget_parts=parts[key]) for key, one in DEMANDS.items()}

    traded = predict_rack(ROW.layout, ROW.budget_watts, demands)
    static = predict_rack(ROW.layout, ROW.budget_watts, demands, is_static=True)

    assert speed_alone(ROW, DEMANDS) == 1
    assert (traded.gpu_watts, static.gpu_watts) == (500, 450)


def test_site_plan_applies_whichever_budget_is_lower():
    loose = JointPrediction(DEMANDS, RACKS | {"row": ROW})
    tight_row = setting(DEMANDS, 400)
    tight = JointPrediction(DEMANDS, RACKS | {"row": tight_row})

    assert loose.speed_ratio(DEMANDS) == pytest.approx(speed_alone(RACKS["r01"], [BUSY, OTHER]))
    assert tight.speed_ratio([BUSY, OTHER]) == pytest.approx(speed_alone(tight_row, DEMANDS))
    assert tight.speed_ratio([IDLE, UNUSED]) is None


def test_slowdown_concentrates_in_the_busiest_period_and_in_its_jobs():
    demands = {BUSY: node(*[700] * 20, job="long"), OTHER: node(700, *[70] * 19, job="short")}
    rack = setting(demands, 500)

    found = predict_rack(rack.layout, rack.budget_watts, demands)

    assert found.speed_ratio > 0.97
    assert found.busiest_speed_ratio == pytest.approx(speed_alone(rack, demands), abs=1e-6)
    assert found.worst_job_speed_ratio == pytest.approx(found.busiest_speed_ratio)
