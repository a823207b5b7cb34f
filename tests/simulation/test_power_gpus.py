"""Under random faults, the GPUs' power limits never add up to more than the budget allows.

The simulation runs the agent's real code, which divides a node's cap among its GPUs and writes
their limits.
"""

import pytest

from esnode.model.readings.limits import EnforcedLimit, LimitRange, LimitRefused, LimitWritten
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.enforce.setter.journal import Journal
from esnode.power.enforce.setter.setter import PowerSetter
from esnode.power.plan import device_limits as devices
from esnode.power.plan import device_states as _device_states
from esnode.power.plan.arbiter import ClaimSource, LimitClaim
from simulations.power.gpu_machine import REST_WATTS, GpuDriver, GpuMachine
from simulations.power.operator import FLOOR_WATTS
from simulations.power.runner import RunRequest, play
from simulations.power.site import Site
from simulations.world import World
from tests.support.harness.slow_cases import seeds, slow_cases

BUGS = {
    "raises do not wait for settling": (
        devices.PowerDevices,
        "_note_peak",
        lambda *_: None,
        "W owned",
    ),
    "a BMC limit is relied on": (
        EnforcedLimit,
        "reported_watts",
        property(lambda limit: limit.enforced_watts),
        "W owned",
    ),
    "claims are ignored": (_device_states, "narrow", lambda limits, claim: limits, "exceeds"),
    "a timeout counts as a rejection": (LimitRefused, "may_have_applied", False, "mistook"),
}


def run(seed):
    return play(RunRequest(scenario="chaos-gpus", nodes=5, seed=seed, loss_ratio=0.2))


@pytest.mark.parametrize("seed", seeds(1, slow_count=1, failed=[910015, 910023, 910036]))
def test_gpu_limits_never_exceed_the_budget(seed):
    outcome = run(seed)
    assert outcome.violations == ()
    assert outcome.figures["transfers_total"] > 0


@pytest.mark.parametrize("bug", slow_cases(BUGS))
def test_gpu_chaos_run_detects_each_mutant(bug, monkeypatch):
    *patch, message = BUGS[bug]
    monkeypatch.setattr(*patch)
    assert any(message in found.detail for seed in range(1, 9) for found in run(seed).violations)


def test_the_target_cap_never_rises_during_a_rollback_check():
    site = Site(4, 1)
    site.run_for(10)
    node = max(site.living, key=lambda node: node.machine.limit_watts)
    node.stop()
    node.start()
    node.power.handle_write_result(100, node.now)
    node.power.handle_write_result(500, node.now)
    assert node.power.view(node.now).actuator.wanted_watts == 100


async def test_an_ignored_write_is_noticed_while_the_bmc_hides_it(tmp_path):
    world = World(1)
    machine = GpuMachine(world, world.chance("machine"), on_change=lambda machine: None)
    machine.is_stuck = True
    for gpu in machine.gpus.values():
        gpu.bmc_watts = 300
    setter = PowerSetter([GpuDriver(machine, world, world.chance("driver"))], Journal(tmp_path))
    tracked = devices.PowerDevices(settle_seconds=1, rest_watts=REST_WATTS)
    writer = CapWriter(setter, tracked, clock=lambda: 0.0, notify=lambda notice: None)
    await writer.discover()

    in_force = await writer.set_cap(3000, "test", lambda *_: None, is_overtaken=lambda: True)

    assert in_force == FLOOR_WATTS + machine.limit_watts > 3000


def test_the_probe_of_a_gpu_that_rejects_raises_respects_a_claim():
    tracked = devices.PowerDevices(settle_seconds=1, rest_watts=100)
    tracked.record_discovery(
        [LimitRange(device="a", kind="gpu", minimum_watts=200, maximum_watts=700)]
    )
    tracked.record_poll([EnforcedLimit(device="a", enforced_watts=300, requested_watts=300)], 0)
    tracked.cap_watts = 2000
    for now in (0, 5, 10):
        tracked.record_outcomes(
            [LimitRefused(device="a", asked_watts=700, enforced_watts=300, reason="")], now
        )
    tracked.claim(ClaimSource.THERMAL, {"a": LimitClaim(source=ClaimSource.THERMAL, watts=300)})
    assert [limit.watts for limit in tracked.plan(100)] == [300]


def test_contested_gpu_under_a_bmc_limit_counts_at_its_request():
    tracked = devices.PowerDevices(settle_seconds=1, rest_watts=100)
    tracked.record_discovery(
        [LimitRange(device="a", kind="gpu", minimum_watts=200, maximum_watts=1120)]
    )
    stuck = EnforcedLimit(device="a", enforced_watts=897, requested_watts=1120)
    ignored = LimitWritten(device="a", asked_watts=787, before_watts=897, enforced_watts=897)
    for now in range(0, 60, 10):
        tracked.record_poll([stuck], now)
        tracked.record_outcomes([ignored], now)
    (part,) = tracked.parts()
    assert (part.is_settable, part.range.maximum_watts) == (False, 1120)
