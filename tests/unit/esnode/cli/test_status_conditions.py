"""Node conditions in `esnode status` and the console."""

from cluster.rack.conditions import Condition, ConditionKind
from esnode.api.status import describe
from esnode.cli.status import render
from esnode.console.screens.common import degradation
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
