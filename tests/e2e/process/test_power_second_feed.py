"""Real agents lose a power feed while their draw is too high for the other feed alone.

An AC (phasor) calculation gives the true currents.
"""

import re
import signal
from contextlib import ExitStack

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.power.power_racks import NAMES
from tests.support.harness.power.second_feed import CONTINUOUS_RATIO, METER_SECONDS, FedRack

pytestmark = [pytest.mark.process, pytest.mark.peers, pytest.mark.slow]


@pytest.fixture
def rack(tmp_path):
    with ExitStack() as stack:
        # The switch gives the banks a budget of their own.
        yield FedRack(tmp_path, stack, 'static = { switch = "50 W" }')


def test_feed_is_rehearsed_and_then_lost(rack):
    words = ("power", "limit", "add", "r01", "--lost-feed", "--for", "15s", "--reason", "drill")
    output = " ".join(rack.run(*words, "--yes", with_stderr=True).split())
    assert rack.caps_ratio() <= 1
    print(re.search(r"the caps of r01 and bank:\S+ were confirmed .* after [\d.]+ s", output)[0])
    wait_until(rack.is_lifted, seconds=120, why="the rehearsal has ended")

    assert max(rack.lose_feed()) <= rack.usual_seconds + METER_SECONDS
    assert "feed pdu-a carries almost no load" in rack.fallback()["reason"]


def test_feed_is_lost_with_its_meter(rack):
    rack.site.pdus["a"].is_reachable = False

    assert max(rack.lose_feed()) <= rack.longest_seconds
    assert rack.fallback()["reason"] == "no fresh reading of feed pdu-a"


def test_feed_is_lost_while_an_agent_is_down(rack):
    assert "1 of 3 agents absent, and the mean draw only while all agents run" in rack.preview

    def lowest_possible_ratio():
        return rack.caps_ratio(at_floor=(NAMES[0], NAMES[2])) / CONTINUOUS_RATIO

    # The node keeps a cap for which its peers cannot make up in the mean.
    wait_until(lambda: lowest_possible_ratio() > 1.01, seconds=120, why="the node's cap has risen")
    rack.agents[NAMES[1]].end(signal.SIGKILL)
    wait_until(lambda: rack._members(NAMES[0]) == 2, seconds=60, why="the peers miss it")
    assert not rack.fallback()["is_active"]  # they can still make up for its cap after a loss

    seconds = rack.lose_feed(highest_minute_ratio=max(1, lowest_possible_ratio()))

    assert max(seconds) <= rack.usual_seconds + METER_SECONDS
    # Without the absent node's draw, the status may only be unable to tell.
    verdicts = [domain["fallback"] for domain in rack.power(NAMES[0])["currencies"]]
    assert any(verdict["cause"] and not verdict["is_met"] for verdict in verdicts)
