"""A metric with too many series is truncated deterministically, and the drop is reported."""

from dataclasses import replace

from esnode.agent.api.status import describe
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.metrics import METRICS, DroppedSeries, MetricsView, Renderer, served_metrics
from tests.support.builders.expositions import Series, by_name, samples_of, series
from tests.support.builders.snapshots import mounted, rich_snapshot, rich_view

FAMILY = "esnode_filesystem_size_bytes"
DROPPED = "esnode_metrics_series_dropped_total"


def with_mounts(*names: str) -> MetricsView:
    mounts = tuple(mounted(f"/mnt/{name}") for name in names)
    return rich_view(replace(Snapshot(taken_at_seconds=0.0, sequence=1), filesystems=mounts))


def served_mounts(renderer: Renderer, *names: str) -> set[str]:
    samples = samples_of(renderer.render(with_mounts(*names)).body().decode())
    return {
        dict(labels)["mountpoint"].removeprefix("/mnt/")
        for name, labels in samples
        if name == FAMILY
    }


def test_existing_series_keep_priority_under_the_series_limit() -> None:
    renderer = Renderer(METRICS, series_max=3)

    assert served_mounts(renderer, "b", "c", "d", "e") == {"b", "c", "d"}
    assert served_mounts(renderer, "a", "b", "c", "d", "e") == {"b", "c", "d"}
    assert served_mounts(renderer, "a", "b", "d", "e") == {"b", "d", "a"}
    assert served_mounts(renderer, "e", "d", "b", "a") == {"b", "d", "a"}
    assert served_mounts(renderer, "e") == {"e"}


def test_dropped_series_are_counted_in_the_same_body() -> None:
    dropped = DroppedSeries()
    renderer = Renderer(served_metrics(("dcgm",), is_kubernetes=False), series_max=3)

    def counted(*names: str) -> dict[Series, float]:
        view = replace(with_mounts(*names), dropped=dropped)
        return samples_of(renderer.render(view).body().decode())

    assert counted(*"abcde")[series(DROPPED, family=FAMILY)] == 2
    assert counted(*"abcde")[series(DROPPED, family=FAMILY)] == 4
    assert dropped.now[FAMILY] == 2
    assert counted("a")[series(DROPPED, family=FAMILY)] == 4
    assert FAMILY not in dropped.now


def test_the_aliases_of_a_family_are_counted_as_well() -> None:
    table = served_metrics(("esnode-core", "dcgm"), is_kubernetes=False)

    body = Renderer(table, series_max=6).render(rich_view()).body().decode()

    assert samples_of(body)[series(DROPPED, family="DCGM_FI_DEV_GPU_TEMP")] == 1


def test_no_dropped_series_metric_below_the_limit() -> None:
    view = replace(rich_view(), dropped=DroppedSeries())

    samples = samples_of(Renderer(METRICS).render(view).body().decode())

    assert by_name(samples, DROPPED) == []


def test_the_status_names_the_family() -> None:
    document = describe(
        rich_snapshot(),
        hostname="x",
        unix_seconds=1.0,
        uptime_seconds=1.0,
        dropped_series={FAMILY: 2},
    )

    assert document["dropped_series"] == {FAMILY: 2}
