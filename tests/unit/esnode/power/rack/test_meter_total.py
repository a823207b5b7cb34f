"""A node adds the same draw of its own to the rack's sum as its peers do."""

import pytest

from cluster.base.ids import NodeId
from cluster.status.model import NodeState
from esnode.model.readings.snapshot import NodePower, PowerState, Snapshot
from esnode.power.rack.meter_service import MeterService
from esnode.power.rack.rack_state import RackStateCache
from tests.support.builders.meters import table

LATE_BMC_WATTS, ESTIMATE_WATTS = 390, 910


@pytest.mark.parametrize(
    ("gossiped_at", "watts"), [(99, ESTIMATE_WATTS), (40, LATE_BMC_WATTS), (None, LATE_BMC_WATTS)]
)
def test_own_draw_is_the_gossiped_one_while_the_node_gossips(gossiped_at, watts):
    service = MeterService()
    service.configure([table("modbus", 1, registers="0:power:u16") | {"role": "rack"}])
    rack_state = RackStateCache()
    if gossiped_at is not None:
        state = NodeState(agent_version="", power_draw_watts=ESTIMATE_WATTS)
        rack_state.record_local_state("n1", NodeId(bytes([1] * 16)), state, gossiped_at)
    node = NodePower(power_watts=LATE_BMC_WATTS, source="ipmi", is_estimated=False, age_seconds=9)
    snapshot = Snapshot(taken_at_seconds=100, sequence=0, power=PowerState(node=node))

    service.tick(snapshot, None, rack_state, 100)

    assert service.rack.nodes_watts == watts
