"""Runs every simulated scenario of cluster membership briefly.

With --slow, it uses many seeds and more nodes.
"""

import pytest

from esnode.base.clock import monotonic_seconds
from simulations.report import Report
from simulations.runner import play
from simulations.scenarios import SCENARIOS
from tests.support.harness.slow_cases import seeds, slow_cases

FEW = 10
MANY = 50


def run(name: str, count: int, seed: int) -> Report:
    return play(SCENARIOS[name], count=count, seed=seed, wall_seconds=monotonic_seconds)


@pytest.mark.parametrize("name", SCENARIOS)
def test_small_fleet_has_no_violations(name: str) -> None:
    report = run(name, FEW, seed=1)

    assert report.violations == (), report.table()
    assert report.figures


# Every run checks that no node speaks for another.
@pytest.mark.parametrize("seed", seeds(1, first=2))
@pytest.mark.parametrize("name", ["forger", *slow_cases(sorted(set(SCENARIOS) - {"forger"}))])
def test_large_fleet_has_no_violations_for_any_seed(name: str, seed: int) -> None:
    report = run(name, MANY, seed)

    assert report.violations == (), report.table()


@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario_passes_at_its_minimum_fleet_size(name: str) -> None:
    report = run(name, SCENARIOS[name].nodes_min, seed=1)

    assert report.violations == (), report.table()


@pytest.mark.slow
def test_hundred_node_fleet_detects_a_crash() -> None:
    report = run("crash", 100, seed=1)

    assert report.violations == (), report.table()
    first = report.figures["silent_first_failed_seconds"]
    last = report.figures["silent_all_failed_seconds"]
    assert first is not None
    assert last is not None
    assert 5.5 <= first <= last <= first + 0.5
