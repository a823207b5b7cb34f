"""Parsing systemctl's output, and telling a missing systemd from one that hangs."""

import re
from collections.abc import Sequence

import pytest

from esnode.drivers.ipmi import ProcessOutcome, ProcessUnavailable
from esnode.telemetry.collectors.base import CollectFailed, CollectUnavailable
from esnode.telemetry.collectors.systemd import UnitsCollector

LISTED = """\
dev-vda.device                loaded    active   plugged /dev/vda
nvidia-fabricmanager.service  loaded    failed   failed  NVIDIA fabric manager service
plymouth.service              not-found inactive dead    plymouth.service
ssh.service                   loaded    active   running OpenBSD Secure Shell server
"""


def collector(outcome: ProcessOutcome) -> UnitsCollector:
    return UnitsCollector(run=lambda command, deadline_seconds: outcome)


def test_units_are_counted_by_state_and_the_failed_ones_named() -> None:
    reading = collector(ProcessOutcome(exit_status=0, output=LISTED, errors="")).read()

    assert reading.failed == ("nvidia-fabricmanager.service",)
    assert dict(reading.states) == {
        "active": 2, "failed": 1, "inactive": 1, "reloading": 0, "activating": 0, "deactivating": 0,
    }  # fmt: skip


@pytest.mark.parametrize(
    "said",
    [
        "System has not been booted with systemd as init system (PID 1). Can't operate.",
        "Failed to list units: Transport endpoint is not connected",
    ],
)
def test_a_machine_without_systemd_or_without_a_bus_is_no_fault(said: str) -> None:
    with pytest.raises(CollectUnavailable, match=re.escape(said)):
        collector(ProcessOutcome(exit_status=1, output="", errors=said)).read()


def test_a_machine_without_systemctl_is_no_fault() -> None:
    def run(command: Sequence[str], deadline_seconds: float) -> ProcessOutcome:
        raise ProcessUnavailable("systemctl is not installed", is_absent=True)

    with pytest.raises(CollectUnavailable, match="not installed"):
        UnitsCollector(run=run).read()


@pytest.mark.parametrize(
    ("outcome", "why"),
    [
        pytest.param(
            ProcessOutcome(exit_status=-9, output=LISTED, errors="", is_overdue=True),
            "timed out after 5 s",
            id="hangs",
        ),
        pytest.param(
            ProcessOutcome(exit_status=1, output="", errors="Access denied\n"),
            "systemctl: Access denied",
            id="refuses",
        ),
        pytest.param(
            ProcessOutcome(exit_status=0, output="", errors=""), "listed no unit", id="says-nothing"
        ),
    ],
)
def test_a_systemd_that_does_not_answer_is_a_fault(outcome: ProcessOutcome, why: str) -> None:
    with pytest.raises(CollectFailed, match=why) as caught:
        collector(outcome).read()

    assert not isinstance(caught.value, CollectUnavailable)
