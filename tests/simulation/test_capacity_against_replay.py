"""`power capacity` predicts the jobs' speed from Prometheus data.

Its prediction must agree with a simulation that runs the agents' real power control on the same
load.
"""

import pytest

from esnode.drivers.simulated.demand_traces import read_demand_trace
from esnode.drivers.simulated.sensors import REALISTIC
from simulations.replay.demand import evaluate
from tests.benchmarks.capacity_scrapes import estimate
from tests.benchmarks.forecast import predicted_scores, replayed_limits
from tests.benchmarks.more_nodes import budget_for, make_trace
from tests.benchmarks.scoring import scores

NEIGHBOURS = {
    "pausing": lambda second: 690 if second % 35 < 10 else 120,
    "unused": lambda second: 70,
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("peak_watts", "meters"), [(None, "node"), (15_600, "node"), (15_600, "rack"), (15_600, "none")]
)
@pytest.mark.parametrize("neighbour", NEIGHBOURS)
def test_predicted_speed_is_near_the_replay(tmp_path, neighbour, peak_watts, meters):
    rows = [["seconds", *(f"{node}:{gpu}:{node}" for node in ("n1", "n2") for gpu in range(8))]]
    rows += [[second, *[690] * 8, *[NEIGHBOURS[neighbour](second)] * 8] for second in range(210)]
    (tmp_path / "trace.csv").write_text("".join(",".join(map(str, row)) + "\n" for row in rows))
    trace = read_demand_trace(tmp_path / "trace.csv")

    replayed, _ = evaluate(trace, 12_500, peak_watts, sensors=REALISTIC, meters=meters)
    predicted, _ = estimate(
        trace, 12_500, peak_watts, has_job_labels=False, has_meters=meters != "none"
    )

    # Without a meter, all of this gain is a peer's unused allowance, which the model passes on
    # without delay.
    points = 5 if (neighbour, meters) == ("pausing", "none") else 3
    assert predicted == pytest.approx(replayed["work_percent"], abs=points)


@pytest.mark.slow
@pytest.mark.parametrize("wave", ["wave-120-10-10", "wave-120-70-170"])
def test_predicted_slowdown_of_joint_bursts_is_near_the_replay(wave):
    trace = make_trace(wave, 1)
    budget_watts = budget_for(trace, 134)
    peak_watts = round(1.25 * budget_watts)

    replayed, *_ = scores(trace, replayed_limits(trace, budget_watts, peak_watts, None))
    predicted, _ = predicted_scores(trace, budget_watts, peak_watts)

    assert predicted == pytest.approx(replayed, abs=1.5)
