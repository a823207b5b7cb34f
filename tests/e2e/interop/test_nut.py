"""The UPS recipe, with NUT's own programs and a real agent."""

from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import PowerRack
from tests.support.harness.power.temporary_limits import is_within, loaded_rack
from tests.support.harness.third_party import nut

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(not nut.IS_INSTALLED, reason="needs Debian's nut-server and nut-client"),
]


@pytest.mark.slow
def test_ups_on_battery_limits_the_rack_until_mains_power_returns(tmp_path):
    with ExitStack() as stack:
        rack = loaded_rack(PowerRack(tmp_path, stack, ["gpu-01"]))
        ups, watts = nut.Ups(rack, stack, "20%"), 0.8 * rack.budget_watts
        assert not is_within(rack, watts)

        ups.set_status("OB")
        wait_until(lambda: is_within(rack, watts), seconds=90, why="the limits are down")

        ups.set_status("OL")
        wait_until(lambda: not is_within(rack, watts), seconds=90, why="the limits are back")
