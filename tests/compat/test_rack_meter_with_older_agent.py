"""A rack whose only power meter is its PDU works while one agent is of release 0.6.0."""

from contextlib import ExitStack

import pytest

from tests.compat.release import install
from tests.e2e.process.test_power_rack_meter import (
    BUDGET_WATTS,
    PEAK,
    SET_BUDGET,
    TUNED_WATTS,
    wait_for_sources,
)
from tests.support.harness.agents import wait_until
from tests.support.harness.simulated_pdu import PduRack, remove_node_meters

pytestmark = [pytest.mark.process, pytest.mark.slow]
NEW, OLD = "gpu-01", "gpu-02"


def guarantees(rack):
    return {rack.power(name)["currencies"][0]["guarantee"] for name in rack.names}


def test_new_agent_follows_the_pdu_beside_an_older_one(tmp_path):
    (tmp_path / "release").mkdir()
    release = install(tmp_path / "release", "0.6.0")
    with ExitStack() as stack:
        rack = PduRack(tmp_path, stack, (NEW, OLD))
        rack.form()
        remove_node_meters(rack)
        rack.agents[OLD].end()
        assert release.is_running(rack.start(OLD, **release.environment))
        wait_until(lambda: rack.draw_sources()[0] == "rack_meter", seconds=120, why="the PDU")
        rack.run(*SET_BUDGET, *PEAK, "--yes")
        # The limits below can also occur in the first seconds, before both caps are confirmed.
        wait_until(
            lambda: guarantees(rack) == {"minute"}, seconds=120, why="the caps are confirmed"
        )
        for name in rack.names:
            rack.load(name, 1.0)

        wait_for_sources(rack, "rack_meter", None)
        wait_until(
            lambda: (
                min(rack.gpu_limits(NEW)) > 0.96 * TUNED_WATTS > max(rack.gpu_limits(OLD))
                and rack.pdu.draw_watts() < BUDGET_WATTS
            ),
            seconds=240,
            why="only the new agent uses its unused reserve",
        )
        assert guarantees(rack) == {"minute"}
        for name in rack.names:
            power = rack.power(name)
            assert (power["rack_meter"]["state"], power["cap"]["throttle_watts"]) == ("ok", 0)

        rack.agents[OLD].end()
        rack.start(OLD)
        wait_for_sources(rack, "rack_meter", "rack_meter", seconds=180)
