"""The benchmark on recorded demand follows its shares of use, and its baseline keeps the budget."""

import pytest

from simulations.power.runs import PEAK_RATIO
from simulations.power.trace_node import inlet_watts
from tests.benchmarks.fixed_limits import best_fixed_limit, reserved_fixed_limit
from tests.benchmarks.measured.cases import USES, VARYING
from tests.benchmarks.measured.racks import GPUS, UNUSED_WATTS, Workload, build_demand
from tests.benchmarks.measured.recordings import Recording

BUSY = Recording([0.0, 60.0], [[690.0], [690.0]])
ENDLESS_JOBS = [100_000]


@pytest.mark.parametrize("places", [(), (8, 8, 8, 8), (8, 4, 4, 4, 4, 2, 2, 2, 1, 1)])
def test_use_follows_its_phases_although_no_job_ends_by_itself(places):
    trace = build_demand(Workload([BUSY], places), USES[VARYING], ENDLESS_JOBS, seed=1)

    phase_rows = len(trace.rows) // len(USES[VARYING])
    for index, row in enumerate(trace.rows):
        gpus_count = GPUS * USES[VARYING][index // phase_rows] // 100
        assert gpus_count - 4 < sum(watts != UNUSED_WATTS for watts in row) <= gpus_count


def test_best_fixed_limit_is_higher_and_keeps_a_full_rack_within_the_peak():
    trace = build_demand(Workload([BUSY]), (50,), ENDLESS_JOBS, seed=1)

    limit_watts = best_fixed_limit(trace, 22_000)

    assert limit_watts > reserved_fixed_limit(trace, 22_000)
    assert inlet_watts(GPUS * limit_watts, GPUS) == pytest.approx(
        0.97 * PEAK_RATIO * 22_000, rel=0.001
    )
