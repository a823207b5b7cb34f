"""A training script's CPU can queue steps faster than its GPU runs them.

That must not inflate the job's measured speed, nor mislead the search for its most efficient power
limit.
"""

import sys
from types import SimpleNamespace

import pytest

from esnode.control.policy.model import OptimizePower
from esnode.control.policy.throughput import Sample
from esnode.control.policy.tuner import Tuner
from esnode.jobs.hook.esnode_hook.device_time import DeviceTime
from esnode.jobs.hook.esnode_hook.step_clock import StepClock

HOST_SECONDS = 0.01
GPU_SECONDS = 0.1
OPTIMIZER = SimpleNamespace(
    param_groups=[{"params": [SimpleNamespace(device=SimpleNamespace(type="cuda"))]}]
)


class Gpu:
    """A fake `torch.cuda` with a queue of work. The CPU waits for it every `lead` steps."""

    def __init__(self, lead):
        self.lead = lead
        self.steps = 0
        self.now = 0.0
        self.done_at = 0.0
        self.is_capturing = False

    def step(self, seconds=GPU_SECONDS):
        if self.steps % self.lead == 0:
            self.now = max(self.now, self.done_at)
        self.steps += 1
        self.now += HOST_SECONDS
        self.done_at = max(self.now, self.done_at + seconds)

    def is_current_stream_capturing(self):
        return self.is_capturing

    def current_stream(self, device):
        return device

    def Event(self, enable_timing):  # noqa: N802 - the name in PyTorch
        assert enable_timing
        assert not self.is_capturing
        at = self.done_at
        return SimpleNamespace(
            at=at,
            record=lambda stream: None,
            query=lambda: self.now >= at,
            elapsed_time=lambda later: 1000 * (later.at - at),
        )


@pytest.mark.parametrize("lead", [1, 4, 25])
def test_steps_are_timed_by_the_gpu(monkeypatch, lead):
    gpu, clock, device_time = Gpu(lead), StepClock(), DeviceTime()
    monkeypatch.setitem(sys.modules, "torch", SimpleNamespace(cuda=gpu))

    for step in range(500):
        gpu.step()
        gpu.is_capturing = step == 2
        clock.count(gpu.now)
        for ended_at_seconds in device_time.finished_steps(OPTIMIZER):
            clock.time(ended_at_seconds)

    assert clock.totals.steps == 500
    assert clock.totals.steady_steps / clock.totals.steady_seconds == pytest.approx(10, rel=0.01)


def slowdown(watts):
    """Return a compute-bound job's slowdown: 4% at 630 W, and 335% at 210 W."""
    return 0.04 * (700 - watts) / 70 if watts >= 630 else 0.04 + 3.31 * ((630 - watts) / 420) ** 1.5


@pytest.mark.parametrize("lead", [4, 25])
def test_optimizer_keeps_its_allowance_when_only_the_host_s_clock_is_known(lead):
    gpu, clock = Gpu(lead), StepClock()
    tuner = Tuner(OptimizePower(max_slowdown_ratio=0.05, window_seconds=30, floor_watts=0))
    limits = []

    for now in range(1, 3 * 3600):
        watts = tuner.limit_watts or 700
        while gpu.now < now:
            gpu.step(GPU_SECONDS * (1 + slowdown(watts)))
            clock.add(gpu.now)
        totals = clock.totals
        sample = Sample(
            at_seconds=now,
            work_total=totals.steady_steps,
            timed_seconds=totals.steady_seconds,
            steps_total=totals.steps,
            longest_pause_seconds=totals.longest_pause_seconds,
            is_training=True,
            gpu_watts=watts,
            host_watts=None,
            limit_watts=watts,
            minimum_watts=200,
            maximum_watts=700,
            is_throttled=True,
        )
        tuner.observe(sample)
        limits.append(watts)

    assert slowdown(min(limits[-3600:])) <= 0.05
    assert 3 * 3600 / (gpu.steps * GPU_SECONDS) <= 1.05
