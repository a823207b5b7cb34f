"""Tests when policy rules fire: their duration, hysteresis, flapping, selectors, edits and
backtests.
"""

from itertools import groupby

import pytest

from cluster.base.structs import replace
from esnode.control.policy.authorizer import fingerprint
from esnode.control.policy.backtest import Backtest, backtest
from esnode.control.policy.bindings import BindingTable, Effect
from esnode.control.policy.facts import gather_facts
from esnode.control.policy.parser import parse_profile
from esnode.control.policy.trigger import Trigger
from esnode.jobs.inventory.workloads import list_workloads
from esnode.model.readings.app import AppReading
from esnode.model.readings.gpu import GpuIdentity, GpuInventory, GpuReading
from esnode.model.readings.snapshot import AppState, GpuJob, GpuJobs, GpuState, Snapshot
from tests.support.builders.profiles import HOT, policy, profile_text, rule

KEY = ("test", "rule", "GPU-1")
POD = GpuJob(uuid="GPU-1", kind="kubernetes", namespace="ml", pod="serve-1")


def gpus(*jobs, celsius=90.0, apps=()):
    identity = GpuIdentity(uuid="GPU-1", index=0, name="NVIDIA A100-SXM4-80GB", vendor="nvidia")
    reading = GpuReading(
        identity=identity, memory_total_bytes=80 << 30, temperature_celsius=celsius
    )
    snapshot = Snapshot(
        taken_at_seconds=0,
        sequence=0,
        gpus=(GpuState(uuid="GPU-1", index=0, is_up=True, reading=reading),),
        gpu_inventory=GpuInventory(driver="nvml", driver_version="535.104.05"),
        gpu_jobs=GpuJobs(jobs=jobs),
        app=AppState(endpoints=apps),
        tags=(("env", "lab"),),
    )
    return gather_facts(snapshot, list_workloads(snapshot, []), {}, {})


def run(trigger, values, start=0):
    for step, value in enumerate(values, start):
        trigger.update(value, 10.0 * step)
        yield trigger.state, trigger.is_active


def test_rule_state_follows_duration_and_hysteresis():
    states = run(Trigger(rule(HOT, "alert", duration="20s"), 60), [85, None, 85, 85, 85, 78, 76])
    assert (
        " ".join(state for state, _ in states) == "pending unknown pending pending firing firing ok"
    )


def test_an_active_rule_outlasts_a_missing_reading_for_a_minute():
    states = run(Trigger(rule(HOT, "alert"), 60), [85, *[None] * 6])
    assert [is_active for _, is_active in states] == [True] * 6 + [False]


@pytest.mark.parametrize(("when", "safe_side"), [(HOT, True), ("gpu_utilization < 5", False)])
def test_flapping_rule_is_held_safe_for_growing_periods(when, safe_side):
    trigger = Trigger(rule(when, "throttle_power", limit=300), 60)
    states = list(run(trigger, [90, 0] * 600))
    assert {is_active for state, is_active in states if state == "flapping"} == {safe_side}
    holds = [10 * len(list(group)) for (state, _), group in groupby(states) if state == "flapping"]
    assert holds[:7] == [120, 240, 480, 960, 1920, 3600, 3600]
    calm = list(run(trigger, [50] * 500 + [90, 0, 50], start=1200))
    assert "flapping" not in dict(calm[-100:])


@pytest.mark.parametrize(
    ("selector", "key", "matching", "other"),
    [
        ("matchTags", "gpu_model", "nvidia-a100", "A10"),
        ("matchTags", "vram_size", "80GB", "40GB"),
        ("matchTags", "driver_version", 535, 53),
        ("match_tags", "env", "lab", "prod"),
        ("matchLabels", "pod", "serve-*", "train-*"),
    ],
)
def test_selector_mismatch_names_the_key(selector, key, matching, other):
    gpu = gpus(POD)["GPU-1"]
    assert not gpu.mismatch(parse_profile(profile_text(**{selector: {key: matching}})))
    assert key in gpu.mismatch(parse_profile(profile_text(**{selector: {key: other}})))


def test_an_endpoint_is_attributed_only_if_unambiguous():
    app, second = AppReading(endpoint="a", engine="vllm"), replace(POD, pod="serve-2")
    named = replace(app, of="ml/serve-2")

    def attributed(app, *jobs):
        return [workload.app for workload in gpus(*jobs, apps=(app,))["GPU-1"].workloads]

    assert attributed(app, POD) == [app]
    assert attributed(app, POD, second) == [None, None]
    assert attributed(named, POD, second) == [None, named]


def test_new_work_gets_the_whole_duration_before_it_is_killed():
    table = BindingTable(60)
    profiles = [parse_profile(profile_text(policy(HOT, "kill_process", duration="1m")))]
    for now, jobs, is_active in [(0, (), 0), (60, (), 1), (70, (POD,), 0), (130, (POD,), 1)]:
        table.update(profiles, gpus(*jobs), now)
        assert table.bindings[KEY].trigger.is_active == is_active


@pytest.mark.parametrize(
    ("edited", "facts", "is_kept"),
    [
        (policy(HOT, "throttle_power", limit=400), {}, True),
        (policy(HOT, "throttle_power", limit=400), gpus(celsius=79), True),
        (policy(HOT, "throttle_power", limit=400), gpus(celsius=50), False),
        (policy(HOT, "throttle_power", limit=300, duration="1h"), gpus(), True),
        (policy("gpu_temp_celsius > 91", "throttle_power", limit=400), gpus(), False),
        (policy(HOT, "alert"), gpus(), False),
    ],
)
def test_a_limit_continues_across_restarts_and_edits_while_justified(edited, facts, is_kept):
    table, before = BindingTable(60), rule(HOT, "throttle_power", limit=400)
    table.effects[KEY] = Effect(fingerprint=fingerprint(before), action_type="ThrottlePower")
    table.update([parse_profile(profile_text(edited))], facts, 0)
    assert (KEY in table.effects) == is_kept


def test_a_backtest_does_not_count_gaps():
    readings = {0: 90, 10: 90, 1000: 90, 1010: 90, 1020: 90, 1030: 90, 1040: 50}
    result = backtest(rule(HOT, "alert", duration="20s"), readings, 60)
    assert result == Backtest(covered_seconds=50, activations=1, active_seconds=20)
