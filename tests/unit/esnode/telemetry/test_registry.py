"""The collectors that a configuration enables, and their intervals."""

import pytest

from esnode.config import Config
from esnode.telemetry.registry import Hardware, make_plan
from esnode.telemetry.scheduler import CollectionPlan
from tests.support.harness.agent.agents import run_esnode


def plan_of(**settings: object) -> CollectionPlan:
    config = Config(**settings)  # type: ignore[arg-type]
    return make_plan(config, Hardware(config, {}))


def intervals(plan: CollectionPlan) -> dict[str, float]:
    return {planned.collector.name: planned.interval_seconds for planned in plan.collectors}


def test_all_collectors_but_app_are_enabled_by_default() -> None:
    plan = plan_of()

    assert intervals(plan) == {
        **dict.fromkeys(
            (
                "cpu",
                "memory",
                "disk",
                "filesystem",
                "network",
                "numa",
                "power",
                "gpu",
                "rdma",
                "clock",
            ),
            5.0,
        ),
        "ipmi": 30.0,
        "hardware": 30.0,
        "system": 30.0,
        "network_detail": 30.0,
        "units": 60.0,
        "work": 15.0,
        "kubelet": 15.0,
        "gpu_detail": 10.0,
    }
    assert plan.disabled == ("app",)


@pytest.mark.parametrize(("interval", "expected"), [(0.5, 0.5), (60.0, 60.0), (3600.0, 60.0)])
def test_energy_counters_are_read_before_they_can_wrap_twice(
    interval: float, expected: float
) -> None:
    asked = intervals(plan_of(scrape_interval=interval))

    assert (asked["power"], asked["cpu"]) == (expected, interval)


def test_a_simulated_machine_has_a_meter_unless_power_is_off() -> None:
    assert "chassis" in intervals(plan_of(hardware="simulated:h100x1"))
    assert "chassis" not in intervals(plan_of(hardware="simulated:h100x1", enable_power=False))
    assert "chassis" not in intervals(plan_of())


def test_simulated_meter_keeps_its_lag_when_a_budget_restarts_the_collectors(tmp_path, monkeypatch):
    config = Config(
        hardware="simulated:h100x2",
        simulated_hardware_path=str(tmp_path / "machine.json"),
        simulated_sensors="lag=60",
    )
    hardware = Hardware(config, {})
    hardware.simulated().discover()

    def shown_watts(true_watts, *, is_capping):
        truth = "esnode.drivers.simulated.driver.chassis_power_watts"
        monkeypatch.setattr(truth, lambda machine: true_watts)
        planned = make_plan(config, hardware, is_capping=is_capping).collectors
        (meter,) = (one.collector for one in planned if one.collector.name == "chassis")
        return meter.read().power_watts

    assert shown_watts(800, is_capping=False) == 800
    assert shown_watts(2100, is_capping=True) == 800


def test_lost_gpu_stays_a_target_when_the_plan_changes(tmp_path) -> None:
    config = Config(hardware="simulated:h100x2", state_dir=str(tmp_path))
    hardware = Hardware(config, {})

    def discover(*, is_quick):
        plan = make_plan(config, hardware, is_quick=is_quick)
        [gpus] = (one.collector for one in plan.collectors if one.collector.name == "gpu")
        return gpus.discover()

    before = discover(is_quick=False)
    lost = run_esnode(tmp_path, "--state-dir", str(tmp_path), "simulated", "fault", "1", "lost")
    after = discover(is_quick=True)

    assert lost.returncode == 0, lost.stderr
    assert len(after.part.lost) == 1
    assert after.targets == before.targets
