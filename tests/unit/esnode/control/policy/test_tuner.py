"""Tests the search for a GPU's most efficient power limit, on a virtual clock.

The simulated job's speed at each limit is known.
"""

import random

import pytest

from esnode.control.policy.model import OptimizePower
from esnode.control.policy.throughput import Sample
from esnode.control.policy.tuner import Tuner


class TunedJob:
    """A job that runs at full speed down to `knee` watts, and then 1% slower for every 20 W."""

    def __init__(self, **changes):
        self.tuner = Tuner(OptimizePower(max_slowdown_ratio=0.05, window_seconds=30))
        self.knee, self.rate, self.host, self.cap, self.noise = 560, 1000, 0, 700, 0
        self.requests, self.is_saturated = None, True
        self.now = self.work = 0
        self.rng = random.Random(1)
        self.reasons = set()
        vars(self).update(changes)

    def run(self, seconds=3600, **changes):
        vars(self).update(changes)
        for _ in range(seconds // 5):
            limit = min(self.cap, self.tuner.limit_watts or 700)
            time = 1 + max(0, self.knee - limit) / 2000
            slowed = time if self.is_saturated else 1
            self.now += 5
            self.work += 5 * self.rate / slowed * self.rng.gauss(1, self.noise)
            sample = Sample(
                at_seconds=self.now, work_total=int(self.work), gpu_watts=limit,
                host_watts=self.host, limit_watts=limit, minimum_watts=200, maximum_watts=700,
                is_throttled=True, requests_running=self.requests and self.requests * time / slowed,
            )  # fmt: skip
            self.tuner.observe(sample)
            self.reasons.add(self.tuner.reason)
        return self.tuner.limit_watts


def test_settles_at_the_last_step_within_the_allowance_and_learns_the_curve():
    job = TunedJob()
    assert job.run() == 490
    assert job.tuner.curve().work_ratio(0.7) == pytest.approx(1 / 1.035, abs=1e-3)
    assert 0 < job.tuner.curve().work_ratio(0.3) < job.tuner.curve().work_ratio(0.65)
    assert job.tuner.saved_joules == pytest.approx(3000 * (700 / 1.035 - 490), rel=0.15)


def test_host_power_can_outweigh_the_gpu_saving():
    assert TunedJob(host=3000).run() == 560


def test_probes_again_when_the_workload_changes():
    job = TunedJob()
    job.run()
    assert job.run(knee=700) == 630


@pytest.mark.parametrize("requests", [32, None])
def test_falling_demand_is_not_a_slowdown(requests):
    job = TunedJob(requests=requests)
    assert job.run(260) > 560
    assert job.run(rate=500, requests=requests and 16) == 490
    assert ("demand fell; measuring again" in job.reasons) == bool(requests)


def test_latency_bounds_the_limit_of_a_server_with_constant_throughput():
    assert TunedJob(requests=8, is_saturated=False).run() == 490


@pytest.mark.parametrize("rate", [0.11, 0.93, 1000])
def test_slow_and_noisy_counters_stay_within_the_allowance(rate):
    assert 490 <= TunedJob(rate=rate, noise=0.02).run(14_000) <= 560


def test_a_stalled_job_gets_its_power_back():
    job = TunedJob()
    job.run()
    assert (job.run(200, rate=0), job.tuner.reason) == (None, "no progress")


def test_a_lower_rack_cap_becomes_the_baseline_and_teaches_no_curve():
    job = TunedJob()
    job.run()
    assert job.run(cap=400) == 295
    assert job.tuner.curve() is None
