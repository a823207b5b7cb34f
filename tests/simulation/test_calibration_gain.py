"""esnode predicts how much speed a calibration or a peak would gain.

These predictions must hold on every simulated server model, under steady and varied load.
"""

import json

import pytest

from tests.simulation.calibration_gain_life import LOADS, SERVERS
from tests.support.harness.agent.forked_commands import run_life

CAPPED_ERROR_POINTS = 6
"""A capped record hides the demand, so its gain has no range. It was at most 5 points off."""


@pytest.mark.slow
@pytest.mark.parametrize("load", LOADS)
@pytest.mark.parametrize("model", SERVERS)
def test_printed_gains_hold(model, load):
    done = run_life("tests.simulation.calibration_gain_life", model, load)
    assert done.returncode == 0, done.stderr
    gains = json.loads(done.stdout.splitlines()[-1])

    print(model, load, json.dumps(gains))
    assert len(gains) == 8  # two remedies, by two commands, for two records
    if load == "steady":  # then the present load is also the recorded one
        for record in ("uncapped", "capped"):
            calibrations = (g for g in gains if g["record"] == record and not g["peak_ratio"])
            assert len({tuple(gain["figures"]) for gain in calibrations}) == 1, gains
    for gain in gains:
        real_points = gain["real_points"]
        points, *stated_range = gain["figures"]
        if gain["wording"] == "at most":
            assert real_points <= points, gain
        elif gain["wording"] == "range":
            low, high = gain["figures"]
            assert low <= real_points <= high, gain
        else:
            assert gain["peak_ratio"] or load == "full", gain
            low, high = stated_range or (points - CAPPED_ERROR_POINTS, points + CAPPED_ERROR_POINTS)
            assert low <= real_points <= high, gain
