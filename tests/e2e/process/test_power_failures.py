"""Real agents keep every breaker within its rating through a lost GPU, a reboot and
a dead agent.
"""

import pytest

from tests.benchmarks.single_failures_real import measure


@pytest.mark.slow
def test_breakers_hold_through_a_lost_gpu_a_reboot_and_a_dead_agent(tmp_path):
    full_ratio, minute_ratio, _ = measure(tmp_path)

    assert max(full_ratio, minute_ratio) <= 1
