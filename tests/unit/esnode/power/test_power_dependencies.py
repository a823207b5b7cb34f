"""Power alarms are reported once, and stay listed for a limited time."""

import random
from dataclasses import dataclass
from pathlib import Path

import pytest

from esnode.power.gate import PowerGate
from esnode.power.node.dependencies import (
    ALARMS_MAX,
    SHOWN_SECONDS,
    NodePowerSettings,
    PowerDependencies,
)
from esnode.power.rack.ledger_store import LedgerStore
from esnode.power.report.audit import PowerAudit


@dataclass
class Clock:
    """A clock that a test sets."""

    now: float = 100.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def notices() -> list[str]:
    return []


@pytest.fixture
def dependencies(tmp_path: Path, clock: Clock, notices: list[str]) -> PowerDependencies:
    return PowerDependencies(
        settings=NodePowerSettings(settle_seconds=1.0),
        gate=PowerGate(),
        ledger_store=LedgerStore(tmp_path, notices.append),
        audit=PowerAudit(tmp_path, clock),
        clock=clock,
        rng=random.Random(1),
        read_boot_id=lambda: "boot",
        notify=notices.append,
    )


def test_standing_alarm_is_reported_once_and_clears_after_its_cause(
    dependencies: PowerDependencies, clock: Clock, notices: list[str]
) -> None:
    seen = []
    for _ in range(60):
        dependencies.alarm("gpu:1 does not answer", is_standing=True)
        seen.append(dependencies.alarms)
        clock.now += 1.0
    clock.now += 10.0

    assert set(seen) == {("gpu:1 does not answer",)}
    assert notices == ["gpu:1 does not answer"]
    assert dependencies.alarms == ()


def test_one_time_alarm_is_shown_for_an_hour(dependencies: PowerDependencies, clock: Clock) -> None:
    dependencies.alarm("the machine has started anew")
    clock.now += SHOWN_SECONDS - 1.0
    before = dependencies.alarms
    clock.now += 1.0

    assert (before, dependencies.alarms) == (("the machine has started anew",), ())


def test_the_latest_alarms_are_kept(dependencies: PowerDependencies) -> None:
    lines = [f"line {number}" for number in range(ALARMS_MAX + 3)]
    for line in lines:
        dependencies.alarm(line)

    assert dependencies.alarms == tuple(lines[3:])
