"""A simulation's trace depends only on its scenario, its number of nodes and its seed."""

import json
import os
import subprocess
import sys

import pytest

from esnode.base.clock import monotonic_seconds
from simulations import faults
from simulations.checkers import MembershipChecker
from simulations.fleet import Fleet
from simulations.runner import play
from simulations.scenarios import SCENARIOS
from tests.architecture.source_files import ROOT


def digest(name: str, count: int, seed: int) -> str:
    report = play(SCENARIOS[name], count=count, seed=seed, wall_seconds=monotonic_seconds)
    return report.trace_digest


def test_trace_depends_only_on_the_seed() -> None:
    first, again, other = (digest("partition-heal", 8, seed) for seed in (7, 7, 8))

    assert first == again
    assert first != other


def run_crash(*, is_checked: bool, has_records: bool) -> str:
    fleet = Fleet(8, rack_size=4, drift_ppm=100.0, has_records=has_records)
    if is_checked:
        MembershipChecker(fleet)
    fleet.begin_old()
    fleet.network.change(loss_ratio=0.2)
    faults.crash(fleet.nodes[3], is_host_up=False)
    fleet.run_for(10.0)
    return fleet.world.trace_digest


@pytest.mark.parametrize("has_records", [False, True], ids=["gossip", "peers"])
def test_checkers_do_not_affect_the_trace(has_records: bool) -> None:
    digests = [
        run_crash(is_checked=is_checked, has_records=has_records) for is_checked in (True, False)
    ]

    assert digests[0] == digests[1]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["grey-failure", "invites"])
def test_trace_is_independent_of_python_hash_seed(name: str) -> None:
    command = ["run", name, "--nodes", "8", "--seed", "3", "--json"]
    reports = [
        json.loads(
            subprocess.run(
                [sys.executable, "-m", "simulations", *command],
                env={**os.environ, "PYTHONHASHSEED": hash_seed},
                cwd=ROOT,
                capture_output=True,
                text=True,
                check=True,
            ).stdout
        )
        for hash_seed in ("1", "2")
    ]

    assert reports[0]["trace_digest"] == reports[1]["trace_digest"]
    assert reports[0]["figures"] == reports[1]["figures"]
    assert reports[0]["trace_digest"] == digest(name, 8, 3)
