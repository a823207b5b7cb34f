"""A node learns from its rack's PDU how many watts at the wall each watt of GPU draw causes.

The PDU's readings are delayed. Budget previews use the learned ratio.
"""

import random
from math import inf

import pytest

from cluster.base.ids import NodeId
from esnode.drivers.simulated.sensors import REALISTIC, SimulatedMeter
from esnode.model.readings.snapshot import NodePower
from esnode.power.measure.node_estimate.likelihood import SLOPE
from esnode.power.measure.rack_sample import RackMember, RackSample
from esnode.power.measure.rack_share import RackShare

IDLE_WATTS, BUSY_WATTS, REST_WATTS, EFFICIENCY_RATIO = 560, 5360, 2400, 0.92
LOADED_AT = {NodeId(b"a" * 16): 200, NodeId(b"b" * 16): 204}
SEEDS = range(4)


def reported_slope(first_second, seed):
    """Make two nodes busy in turn, and return one node's estimate of wall watts per GPU watt.

    That node reads the PDU from `first_second` on.
    """
    chance = random.Random(seed)
    pdu = SimulatedMeter(REALISTIC, chance)
    share = RackShare()
    for second in range(350):
        now = 1000 + 2.5 * seed + second
        gpus = {node: BUSY_WATTS if second >= at else IDLE_WATTS for node, at in LOADED_AT.items()}
        shown = pdu.read(sum(watts + REST_WATTS for watts in gpus.values()) / EFFICIENCY_RATIO, now)
        if second < first_second:
            continue
        members = {
            node: RackMember(
                gpu_watts=watts + chance.uniform(-8, 8),
                gpu_maximum_watts=5600,
                reserve_watts=2830,
                metered_watts=None,
                age_seconds=0.3,
            )
            for node, watts in gpus.items()
        }
        reading = NodePower(power_watts=shown, source="pdu", is_estimated=False, age_seconds=0)
        line = share.update(RackSample(own_id=min(gpus), members=members, reading=reading), now)
    assert line is not None
    return share.preview(BUSY_WATTS, now).slope


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("first_second", [200, 203])
def test_rise_that_began_before_the_first_reading_teaches_no_slope(first_second, seed):
    assert reported_slope(first_second, seed) == pytest.approx(SLOPE, abs=0.03)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("first_second", [20, 140, 180])
def test_rise_that_the_agent_saw_whole_teaches_the_slope(first_second, seed):
    assert reported_slope(first_second, seed) == pytest.approx(1 / EFFICIENCY_RATIO, abs=0.03)


def test_racks_meter_gives_no_upper_bound_until_its_value_has_changed():
    share = RackShare()
    member = RackMember(
        gpu_watts=BUSY_WATTS,
        gpu_maximum_watts=5600,
        reserve_watts=2830,
        metered_watts=None,
        age_seconds=0.3,
    )

    def line_at(now, watts, nodes=tuple(LOADED_AT)):
        reading = NodePower(power_watts=watts, source="pdu", is_estimated=False, age_seconds=0)
        members = dict.fromkeys(nodes, member)
        return share.update(RackSample(own_id=nodes[0], members=members, reading=reading), now)

    assert {line_at(now, 15_000).high_base_watts for now in range(900)} == {inf}
    assert line_at(900, 15_010).high_base_watts < inf
    assert line_at(901, 15_010, (min(LOADED_AT), NodeId(b"c" * 16))).high_base_watts == inf
