"""Tests how `esnode status` and the console show a node's health problems."""

from dataclasses import replace

import pytest

from cluster.status.conditions import Condition, ConditionKind
from esnode.agent.api.status import describe
from esnode.cli.status import render
from esnode.control.status_conditions import telemetry_conditions
from esnode.views.console.screens.common import degradation
from tests.support.builders.samples import source
from tests.support.builders.snapshots import gpu_uuid, rich_snapshot

STATUS = describe(rich_snapshot(), hostname="n1", unix_seconds=0.0, uptime_seconds=1.0)


def test_overheating_gpu_is_not_also_listed_as_hot():
    conditions = [
        Condition.of(ConditionKind.OVERHEATING, "GPU 0 is overheating: 85 C", gpu_uuid(0)),
        Condition.of(ConditionKind.GPU_TOO_HOT, "GPU 0 is hot: 85 C", gpu_uuid(0)),
        Condition.of(ConditionKind.GPU_TOO_HOT, "GPU 1 is hot: 70 C", gpu_uuid(1)),
    ]
    status = STATUS | {"conditions": [entry.describe() for entry in conditions]}

    lines = render(status, is_colored=False).splitlines()

    assert "! GPU 0 is overheating: 85 C" in lines
    assert [line for line in lines if " is hot: " in line] == ["- GPU 1 is hot: 70 C"]


def test_console_treats_null_conditions_as_absent():
    assert degradation(STATUS | {"conditions": None}) == degradation(STATUS)


def test_console_describes_degradation_in_words():
    status = STATUS | {"conditions": [Condition.of(ConditionKind.GPU_FAULT).describe()]}

    assert "A GPU needs a reset" in degradation(status).text


@pytest.mark.parametrize(
    ("names", "message"),
    [
        ([f"gpu:{gpu_uuid(1)}"], "The gpu collector has failed for GPU 1"),
        (["gpu", f"gpu:{gpu_uuid(1)}"], "The gpu collector has failed"),
        (["app:secret"], "The app collector has failed for 1 of its targets"),
    ],
)
def test_failed_source_says_how_much_of_the_collector_failed(names, message):
    snapshot = replace(rich_snapshot(), sources=tuple(source(name, "failed") for name in names))

    assert message in [condition.text for condition in telemetry_conditions(snapshot)]
