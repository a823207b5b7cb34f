"""The `/metrics` bodies, parsed by prometheus_client, match the metric table."""

import gzip
import math
from dataclasses import fields, replace

import pytest

from esnode.model.readings.host import CpuReading
from esnode.model.readings.snapshot import Snapshot
from esnode.telemetry.metrics import (
    EVERYTHING,
    METRICS,
    PROFILES,
    DroppedSeries,
    Renderer,
    Selection,
    served_metrics,
)
from esnode.telemetry.metrics.model import MetricsView, Sample
from esnode.telemetry.metrics.render import CACHED_SELECTIONS, format_value
from tests.support.builders.expositions import (
    body_of,
    by_name,
    expected_samples,
    samples_of,
    series,
    served,
)
from tests.support.builders.snapshots import (
    AWKWARD,
    CPU,
    gpu_uuid,
    mounted,
    rich_snapshot,
    rich_view,
    without_gpu,
)

SETS = [
    pytest.param((), False, id="canonical"),
    pytest.param(("esnode-core",), True, id="predecessor"),
    pytest.param(("esnode-core", "dcgm", "node"), True, id="all"),
]


@pytest.mark.parametrize("is_openmetrics", [False, True], ids=["text", "openmetrics"])
@pytest.mark.parametrize(("aliases", "is_kubernetes"), SETS)
def test_parsed_body_matches_the_metric_table(
    aliases: tuple[str, ...], is_kubernetes: bool, is_openmetrics: bool
) -> None:
    metrics = served_metrics(aliases, is_kubernetes=is_kubernetes)
    view = rich_view()

    body = body_of(view, metrics=metrics, is_openmetrics=is_openmetrics)

    assert samples_of(body, is_openmetrics=is_openmetrics) == dict(expected_samples(view, metrics))
    assert body.endswith("# EOF\n") == is_openmetrics


def test_openmetrics_carries_units_and_families_without_suffix() -> None:
    body = body_of(rich_view(), is_openmetrics=True)

    assert "# TYPE esnode_cpu_seconds counter\n# UNIT esnode_cpu_seconds seconds\n" in body
    assert "# TYPE esnode_gpu info\n" in body
    assert "# TYPE esnode_gpu_power_watts gauge\n# UNIT esnode_gpu_power_watts watts\n" in body
    assert 'esnode_cpu_seconds_total{mode="user"} 400.0\n' in body


def test_dcgm_counter_is_untyped_in_openmetrics() -> None:
    metrics = served_metrics(("dcgm",), is_kubernetes=False)

    openmetrics = body_of(rich_view(), metrics=metrics, is_openmetrics=True)
    text = body_of(rich_view(), metrics=metrics)

    assert "# TYPE DCGM_FI_DEV_TOTAL_ENERGY_CONSUMPTION unknown\n" in openmetrics
    assert "# TYPE DCGM_FI_DEV_TOTAL_ENERGY_CONSUMPTION counter\n" in text


def test_info_metric_is_a_gauge_of_one_in_text_format() -> None:
    body = body_of(rich_view())

    assert "# TYPE esnode_agent_build_info gauge\n" in body
    assert 'esnode_agent_build_info{version="0.1.0",python="3.11.7"} 1\n' in body


def test_special_label_values_round_trip() -> None:
    samples = served(rich_view())

    assert samples[series("esnode_agent_tag_info", tag="remark", value=AWKWARD)] == 1.0


def test_non_utf8_label_value_is_escaped() -> None:
    odd = rich_snapshot()
    odd = replace(odd, filesystems=(mounted("/mnt/\udcff"),))

    body = body_of(rich_view(odd))

    # Most scrapers reject the whole body if it has an escape that the format does not define.
    assert r'mountpoint="/mnt/\\udcff"' in body


def test_unknown_values_are_absent_not_zero() -> None:
    empty = rich_view(Snapshot(taken_at_seconds=0.0, sequence=0))
    nothing = replace(
        empty,
        agent=replace(empty.agent, conditions=()),
        cluster=None,
        rack_power=None,
        jobs=None,
        control=None,
        aiops=None,
        history=None,
        meters=None,
        events=None,
        dropped=DroppedSeries(),
    )

    samples = served(nothing)

    names = {name for name, _ in samples}
    assert {name for name in names if not name.startswith("esnode_agent_")} == {
        "esnode_degradation_score"
    }


def test_unknown_value_omits_only_its_own_series() -> None:
    partial = replace(rich_snapshot(), cpu=replace(CPU, load5=None))

    samples = served(rich_view(partial))

    assert by_name(samples, "esnode_cpu_load1") == [1.5]
    assert by_name(samples, "esnode_cpu_load5") == []


@pytest.mark.parametrize("value", [math.nan, math.inf, -math.inf])
def test_nonfinite_values_are_never_served(value: float) -> None:
    renderer = Renderer(METRICS)
    renderer.render(rich_view(with_cpu(CpuReading(load1=1.0))))

    body = renderer.render(rich_view(with_cpu(CpuReading(load1=value, load5=2.0)))).body()

    assert by_name(samples_of(body.decode()), "esnode_cpu_load1") == []
    assert by_name(samples_of(body.decode()), "esnode_cpu_load5") == [2.0]
    later = renderer.render(rich_view(with_cpu(CpuReading(load1=1.0)))).body()
    assert by_name(samples_of(later.decode()), "esnode_cpu_load1") == [1.0]


def test_failing_family_does_not_block_updates_of_others() -> None:
    divisors = [1, 0, 1]

    def read(view: MetricsView) -> list[Sample]:
        return [((), view.snapshot.sequence / divisors.pop(0))]

    renderer = Renderer((replace(METRICS[0], name="esnode_first", labels=(), read=read), *METRICS))
    renderer.render(rich_view(with_cpu(CpuReading(load1=1.0))))
    changed = rich_view(replace(with_cpu(CpuReading(load1=2.0)), sequence=2))
    with pytest.raises(ZeroDivisionError):
        renderer.render(changed)

    body = renderer.render(changed).body().decode()

    assert by_name(samples_of(body), "esnode_cpu_load1") == [2.0]


def with_cpu(cpu: CpuReading) -> Snapshot:
    return Snapshot(taken_at_seconds=0.0, sequence=1, cpu=cpu)


def test_gzip_holds_the_same_body() -> None:
    exposition = Renderer(METRICS).render(rich_view())

    for is_openmetrics in (False, True):
        packed = exposition.body(is_openmetrics=is_openmetrics, is_gzip=True)
        assert gzip.decompress(packed) == exposition.body(is_openmetrics=is_openmetrics)


def test_a_body_is_made_once_and_shared() -> None:
    exposition = Renderer(METRICS).render(rich_view())

    assert exposition.body(is_gzip=True) is exposition.body(is_gzip=True)
    assert exposition.body() is exposition.body(selection=EVERYTHING)


def test_selection_cache_is_bounded() -> None:
    exposition = Renderer(METRICS).render(rich_view())

    for number in range(10 * CACHED_SELECTIONS):
        exposition.body(selection=Selection(groups=frozenset({"gpu", str(number)})))

    assert len(exposition._bodies) <= 4 * CACHED_SELECTIONS


@pytest.mark.parametrize(
    ("selection", "groups"),
    [
        pytest.param(Selection(groups=frozenset({"gpu"})), {"gpu"}, id="one-collector"),
        pytest.param(PROFILES["power-only"], {"power", "ipmi"}, id="power-only"),
        pytest.param(Selection(groups=frozenset()), set(), id="nothing"),
    ],
)
def test_a_selection_leaves_the_other_collectors_out(
    selection: Selection, groups: set[str]
) -> None:
    body = Renderer(METRICS).render(rich_view()).body(selection=selection).decode()

    names = {name for name, _ in samples_of(body)}
    assert names == {metric.name for metric in METRICS if metric.group in groups}


def test_the_basic_selection_holds_what_an_overview_needs() -> None:
    body = Renderer(METRICS).render(rich_view()).body(selection=PROFILES["basic"]).decode()

    names = {name for name, _ in samples_of(body)}
    assert {"esnode_gpu_power_watts", "esnode_node_power_watts", "esnode_cpu_load1"} <= names
    assert names == {metric.name for metric in METRICS if metric.is_basic}


def test_removed_gpu_drops_all_its_series() -> None:
    metrics = served_metrics(("esnode-core", "dcgm"), is_kubernetes=True)
    renderer = Renderer(metrics)
    gone = gpu_uuid(3)

    before = renderer.render(rich_view()).body().decode()
    after = renderer.render(rich_view(without_gpu(rich_snapshot(), gone))).body().decode()

    assert gone in before
    assert gone not in after
    assert gpu_uuid(4) in after


def test_the_lines_of_devices_that_left_are_forgotten() -> None:
    renderer = Renderer(METRICS)
    for number in range(100):
        snapshot = replace(rich_snapshot(), filesystems=(mounted(f"/mnt/{number}"),))
        renderer.render(rich_view(snapshot))

    family = next(
        one for one in renderer._families if one.metric.name == "esnode_filesystem_size_bytes"
    )
    assert len(family._lines) <= 20


def test_of_two_series_with_the_same_labels_the_first_is_served() -> None:
    below = mounted("/data")
    above = replace(below, size_bytes=1)
    snapshot = replace(rich_snapshot(), filesystems=(below, above))

    samples = served(rich_view(snapshot))

    assert by_name(samples, "esnode_filesystem_size_bytes") == [500e9]


def test_cached_renderer_matches_a_fresh_one() -> None:
    renderer = Renderer(METRICS)
    first, second = rich_snapshot(), replace(rich_snapshot(), cpu=replace(CPU, load1=0.25))
    renderer.render(rich_view(first))

    kept = renderer.render(rich_view(second)).body()

    assert kept == Renderer(METRICS).render(rich_view(second)).body()


@pytest.mark.parametrize(
    ("value", "text"),
    [
        pytest.param(True, "1", id="true"),
        pytest.param(False, "0", id="false"),
        pytest.param(81559 << 20, "85520809984", id="whole-bytes"),
        pytest.param(0.1, "0.1", id="shortest-that-reads-back"),
        pytest.param(1e22, "1e+22", id="large"),
    ],
)
def test_a_value_is_the_shortest_text_that_reads_back(value: float, text: str) -> None:
    assert format_value(value) == text


def test_per_core_and_per_process_series_are_opt_in() -> None:
    plain = replace(rich_view(), is_per_core=False, is_per_process=False)

    names = {name for name, _ in served(plain)}

    assert "esnode_cpu_core_utilization_ratio" not in names
    assert "esnode_gpu_process_memory_used_bytes" not in names
    assert len(by_name(served(rich_view()), "esnode_gpu_process_memory_used_bytes")) == 7


def test_exited_process_drops_its_series() -> None:
    renderer = Renderer(METRICS)
    first, *others = rich_snapshot().gpus
    assert first.reading is not None
    idle = replace(first, reading=replace(first.reading, processes=()))
    family = "esnode_gpu_process_memory_used_bytes"

    before = samples_of(renderer.render(rich_view()).body().decode())
    later = rich_view(replace(rich_snapshot(), gpus=(idle, *others)))
    after = samples_of(renderer.render(later).body().decode())

    assert (len(by_name(before, family)), len(by_name(after, family))) == (7, 6)


def test_processes_that_are_not_kept_are_counted() -> None:
    assert by_name(served(rich_view()), "esnode_gpu_processes") == [12.0] * 7


@pytest.mark.slow
def test_reused_lines_match_a_fresh_render() -> None:
    metrics = served_metrics(("esnode-core", "dcgm", "node"), is_kubernetes=True)
    kept, whole, bare = Renderer(metrics), rich_view(), Snapshot(taken_at_seconds=0, sequence=0)
    for part in fields(Snapshot):
        less = replace(whole.snapshot, **{part.name: getattr(bare, part.name)})
        for snapshot in (whole.snapshot, less):
            view = replace(whole, snapshot=snapshot)

            body = kept.render(view).body()

            fresh = replace(view, dropped=DroppedSeries(total=dict(view.dropped.total)))
            assert body == Renderer(metrics).render(fresh).body(), part.name
