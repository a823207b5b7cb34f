"""A rack draws more than one power feed can carry, and one of its agents is rolled back to 0.7.0.

The rack must then stay within one feed's ratings until that agent is upgraded.
"""

from contextlib import ExitStack

import pytest

from tests.compat.release import install
from tests.support.harness.agents import wait_until
from tests.support.harness.power_racks import NAMES
from tests.support.harness.second_feed import FedRack

pytestmark = [pytest.mark.process, pytest.mark.peers, pytest.mark.slow]
OLD = NAMES[2]


def test_rack_stays_within_one_feeds_ratings_until_the_agent_is_upgraded(tmp_path):
    (tmp_path / "release").mkdir()
    release = install(tmp_path / "release", "0.7.0")
    with ExitStack() as stack:
        rack = FedRack(tmp_path, stack)
        rack.agents[OLD].end()
        assert release.is_running(rack.start(OLD, **release.environment))

        def is_restored():
            fallback = rack.fallback()
            return "older than 0.8.0" in fallback["reason"] and fallback["are_caps_met"]

        wait_until(is_restored, seconds=60, why="the peers fall back")
        older = rack.power(OLD)["currencies"][0]["fallback"]
        assert older["watts"] == rack.fallback()["watts"]
        assert rack.lose_feed(lowest_minute_ratio=0.5) == (0, 0)

        rack.site.fail_feed("a", is_failed=False)
        rack.agents[OLD].end()
        rack.start(OLD)
        for name in NAMES:
            rack.load(name, 0.0)
        wait_until(rack.is_lifted, seconds=180, why="the second feed is in use again")
