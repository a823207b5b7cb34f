"""Real agents whose servers have no power meter keep a budget with a peak by reading the rack's
PDU.
"""

import re
from contextlib import ExitStack
from statistics import fmean

import pytest

from esnode.drivers.simulated.parts import H100, SUPPLY_EFFICIENCY_RATIO
from esnode.drivers.simulated.sensors import REALISTIC, parse_sensors
from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.power.power_racks import MARGIN_RATIO, NAMES
from tests.support.harness.power.simulated_pdu import PduRack, remove_node_meters

pytestmark = [pytest.mark.process, pytest.mark.peers]

BUDGET_WATTS, PEAK_WATTS, GPUS = 13_000, 16_250, 16
SET_BUDGET = ("power", "budget", "set", "r01", str(BUDGET_WATTS), "--min-nodes", "2")
PEAK = ("--peak", str(PEAK_WATTS))
TUNED_WATTS = (
    BUDGET_WATTS * (1 - MARGIN_RATIO) * SUPPLY_EFFICIENCY_RATIO / GPUS - H100.chassis_share_watts
)
"""The equal GPU limit at which the busy machines draw exactly the budget, less its
safety margin.
"""


def busy_rack(folder, stack, sensors):
    rack = PduRack(folder, stack, NAMES[:2], sensors)
    rack.form()
    remove_node_meters(rack)
    for name in rack.names:
        rack.load(name, 1.0)
    return rack


def domain(rack):
    return rack.power(NAMES[0])["currencies"][0]


def is_metered_within_budget(rack):
    watts = rack.power(NAMES[0])["rack_meter"]["watts"]
    return watts is not None and watts < BUDGET_WATTS


def wait_for_sources(rack, *sources, seconds=120):
    wait_until(
        lambda: tuple(slot["feedback_source"] for slot in domain(rack)["slots"]) == sources,
        seconds=seconds,
        why=f"the nodes follow {sources}",
    )


def mean_limit(rack):
    return fmean(watts for name in rack.names for watts in rack.gpu_limits(name))


def predicted_limit(rack, *options):
    preview = rack.run(*SET_BUDGET, *options, "--dry-run", with_stderr=True)
    return int(re.search(r"all GPUs busy +(\d+) W", preview)[1])


@pytest.mark.slow
def test_busy_gpus_reach_the_tuned_limit_as_predicted(tmp_path):
    with ExitStack() as stack:
        rack = busy_rack(tmp_path, stack, REALISTIC)
        wait_until(lambda: set(rack.draw_sources()) == {"rack_meter"}, seconds=120, why="the PDU")
        strict = rack.run(*SET_BUDGET, "--dry-run", with_stderr=True)
        assert f"add `--peak {PEAK_WATTS}W`" in strict
        predicted_watts = predicted_limit(rack, *PEAK)

        rack.run(*SET_BUDGET, *PEAK, "--yes")
        wait_for_sources(rack, "rack_meter", "rack_meter")
        wait_until(
            lambda: mean_limit(rack) >= 0.96 * TUNED_WATTS and rack.pdu.draw_watts() < BUDGET_WATTS,
            seconds=240,
            why="the limits approach the tuned limit",
        )

        # The PDU is late, and at first still shows the draw from before the budget.
        status = (f"--state-dir={rack.state_dir(NAMES[0])}", "power", "status")
        wait_until(
            lambda: (
                is_metered_within_budget(rack) and run_esnode(rack.folder, *status).returncode == 0
            ),
            seconds=120,
            why="the PDU shows the capped draw",
        )

        # A steady load does not show how steeply the draw falls with the limits.
        assert predicted_watts == pytest.approx(TUNED_WATTS, rel=0.1)
        assert "(rack meter on 2 nodes)" in " ".join(rack.run("power", "status").split())
        assert rack.power(NAMES[0])["rack_meter"]["unaccounted_watts"] is None


@pytest.mark.slow
def test_nodes_count_their_reserves_when_the_pdu_stops(tmp_path):
    with ExitStack() as stack:
        rack = busy_rack(tmp_path, stack, parse_sensors("noise=0.005"))
        rack.run(*SET_BUDGET, *PEAK, "--yes")
        wait_for_sources(rack, "rack_meter", "rack_meter")

        rack.pdu.is_reachable = False

        wait_for_sources(rack, "reserve", "reserve")
        predicted_watts = predicted_limit(rack, *PEAK)
        wait_until(
            lambda: mean_limit(rack) == pytest.approx(predicted_watts, rel=0.02),
            seconds=90,
            why="the limits are those that the preview predicts without a meter",
        )
        assert predicted_watts < 0.95 * TUNED_WATTS
        assert domain(rack)["guarantee"] == "minute"
