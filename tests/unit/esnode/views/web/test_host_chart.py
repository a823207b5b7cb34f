"""The chart of a node's CPU, memory and disks."""

from types import SimpleNamespace

import pytest

from esnode.base.clock import unix_seconds
from esnode.insights.history.minutes.recorder import node_readings
from esnode.insights.history.minutes.series import HOST_DISK
from esnode.views.web.local_time import LocalClock
from esnode.views.web.pages.node import host_chart
from esnode.views.web.trends import Trends


@pytest.mark.parametrize(("age_seconds", "shown"), [(140, "42%"), (3600, "-")])
def test_legend_shows_the_fullest_disk_while_it_is_recorded(age_seconds, shown):
    points = [(1000 * (unix_seconds() - age_seconds), 0.42)]
    history = {"step_ms": 75_000, "series": [{"name": HOST_DISK, "labels": {}, "points": points}]}
    scene = SimpleNamespace(
        document_of=lambda *_: history, address=SimpleNamespace(subject="n1"), clock=LocalClock("")
    )

    assert host_chart(scene, Trends(), None).legend == [("Fullest disk", "gpu2", shown)]


def test_reserved_blocks_do_not_count_as_used():
    mount = SimpleNamespace(read_only=False)
    snapshot = SimpleNamespace(
        filesystems=[
            SimpleNamespace(size_bytes=100, free_bytes=80, available_bytes=60, mount=mount)
        ],
        power=SimpleNamespace(node=None),
        cpu_usage=SimpleNamespace(utilization_ratio=None),
        gpus=(),
        memory=None,
    )

    assert (HOST_DISK, "", 0.25) in node_readings(snapshot)
