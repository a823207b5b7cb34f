"""Textfile metrics are served unchanged, or their file is rejected with a one-line error."""

import os
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client.parser import text_string_to_metric_families

from esnode.model.readings.snapshot import Snapshot
from esnode.model.readings.textfile import TextfileFamily, TextfileReading
from esnode.telemetry.collectors.base import CollectFailed
from esnode.telemetry.collectors.textfile import (
    FILE_BYTES_MAX,
    FILES_MAX,
    BadLine,
    TextfileCollector,
    parse_text,
)
from esnode.telemetry.metrics import METRICS
from esnode.telemetry.metrics.textfile import has_error
from tests.support.builders.expositions import body_of, samples_of, series
from tests.support.builders.host_trees import write_tree
from tests.support.builders.snapshots import rich_view

SMART = """\
# HELP smart_wear_ratio Wear of a "drive", as \\"smartctl\\" has it \\q.
# TYPE smart_wear_ratio gauge
smart_wear_ratio{disk="/dev/nvme0",} 0.25
smart_wear_ratio { disk = "a \\"b\\" \\\\ \\n" } 1e-3
# TYPE backups counter
backups 7
# TYPE backups_total counter
backups_total 7
# TYPE took_seconds histogram
took_seconds_bucket{le="1"} 2
took_seconds_bucket{le="+Inf"} 3
took_seconds_sum 4.5
took_seconds_count 3
"""


def read(folder: Path, **files: str) -> TextfileReading:
    write_tree(folder, {f"{name}.prom": text for name, text in files.items()})
    return TextfileCollector(str(folder)).read()


def served(reading: TextfileReading, *, is_openmetrics: bool) -> dict[object, float]:
    snapshot = Snapshot(taken_at_seconds=0.0, sequence=0, textfile=reading)
    view = rich_view(snapshot)
    samples = samples_of(
        body_of(view, is_openmetrics=is_openmetrics), is_openmetrics=is_openmetrics
    )
    return {key: value for key, value in samples.items() if not key[0].startswith("esnode_")}


@pytest.mark.parametrize("is_openmetrics", [False, True])
def test_textfile_metrics_are_served_unchanged_in_both_formats(
    tmp_path: Path, is_openmetrics: bool
) -> None:
    found = served(read(tmp_path, smart=SMART), is_openmetrics=is_openmetrics)

    assert found == {
        series("smart_wear_ratio", disk="/dev/nvme0"): 0.25,
        series("smart_wear_ratio", disk='a "b" \\ \n'): 0.001,
        series("backups"): 7,
        series("backups_total"): 7,
        series("took_seconds_bucket", le="1"): 2,
        series("took_seconds_bucket", le="+Inf"): 3,
        series("took_seconds_sum"): 4.5,
        series("took_seconds_count"): 3,
    }


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("a 1 1700000000000", "malformed or has a timestamp"),
        ("a one", "malformed"),
        ('a{b="1} 1', "malformed"),
        ("a 1.2.3", "non-numeric value"),
        ("a 1\na 2", "duplicate series or label"),
        ('a{b="1",c="2"} 1\na{c="2",b="1"} 2', "duplicate series or label"),
        ('a{b="1",b="2"} 1', "duplicate series or label"),
        ('a{__name__="b"} 1', "which is reserved"),
    ],
)
def test_one_bad_line_rejects_only_its_file(tmp_path: Path, line: str, why: str) -> None:
    reading = read(tmp_path, bad=f"good 1\n{line}\n", fine="other 2\n")

    assert [family.name for family in reading.families] == ["other"]
    assert [(file.file, file.is_served) for file in reading.files] == [
        ("bad.prom", False),
        ("fine.prom", True),
    ]
    (absence,) = reading.absent
    assert absence.what == "file:bad.prom"
    assert why in absence.reason


def test_a_name_that_the_agent_serves_itself_is_not_served_twice(tmp_path: Path) -> None:
    taken = next(metric.name for metric in METRICS if metric.name == "esnode_cpu_load1")
    reading = read(tmp_path, bad=f"{taken} 99\nmine 1\n")

    assert served(reading, is_openmetrics=False) == {series("mine"): 1}


@pytest.mark.parametrize("is_openmetrics", [False, True])
def test_names_that_collide_in_openmetrics_are_all_served(
    tmp_path: Path, is_openmetrics: bool
) -> None:
    counters = "# TYPE a_total counter\na_total 1\n# TYPE b_total counter\nb_total 2\n"
    reading = read(tmp_path, first=counters, second="a 3\nb_created 4\n")

    assert served(reading, is_openmetrics=is_openmetrics) == {
        series("a_total"): 1,
        series("b_total"): 2,
        series("a"): 3,
        series("b_created"): 4,
    }


def test_files_may_share_a_name_but_no_series(tmp_path: Path) -> None:
    reading = read(tmp_path, a='x{n="1"} 1\n', b='x{n="2"} 2\n', c='x{n="1"} 3\n')

    assert served(reading, is_openmetrics=False) == {series("x", n="1"): 1, series("x", n="2"): 2}
    assert [file.is_served for file in reading.files] == [True, True, False]


def test_nonregular_or_vanished_file_does_not_hide_others(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "a.prom")  # without a writer, opening it would block forever
    (tmp_path / "b.prom").symlink_to("/dev/zero")
    (tmp_path / "c.prom").mkdir()
    (tmp_path / "d.prom").symlink_to("nowhere")

    reading = read(tmp_path, e="fine 1\n")

    assert [family.name for family in reading.families] == ["fine"]
    reported = {
        absence.what: absence.reason.removeprefix(str(tmp_path)) for absence in reading.absent
    }
    assert reported == {
        "file:a.prom": "/a.prom: is not a regular file",
        "file:b.prom": "/b.prom: is not a regular file",
        "file:c.prom": "/c.prom: is not a regular file",
        "file:d.prom": "/d.prom does not exist",
    }
    assert has_error(Snapshot(taken_at_seconds=0.0, sequence=0, textfile=reading)) is True


@pytest.mark.slow
def test_textfile_count_is_bounded(tmp_path: Path) -> None:
    text = "".join(f'x{{n="{{name}}",i="{i}"}} 1\n' for i in range(FILE_BYTES_MAX // 30))
    full = read(tmp_path / "full", **{f"f{i}": text.replace("{name}", str(i)) for i in range(9)})

    assert 0 < sum(not file.is_served for file in full.files) < 9
    assert "exceeds the directory's total limit" in full.absent[0].reason

    many = read(tmp_path / "many", **{f"f{i}": f"x{i} 1\n" for i in range(FILES_MAX + 2)})

    assert len(many.families) == FILES_MAX
    assert f"has {FILES_MAX + 2} files" in many.absent[0].reason


def test_a_file_is_read_again_once_it_was_renamed_into_place(tmp_path: Path) -> None:
    collector = TextfileCollector(str(write_tree(tmp_path, {"a.prom": "x 1\n", "a.prom.new": "?"})))
    before = collector.read().families

    (tmp_path / "b").write_text("x 2\n")
    (tmp_path / "b").rename(tmp_path / "a.prom")

    assert [family.samples for family in before] == [(("", "1.0"),)]
    assert [family.samples for family in collector.read().families] == [(("", "2.0"),)]


def test_missing_directory_fails_the_read(tmp_path: Path) -> None:
    with pytest.raises(CollectFailed, match="does not exist"):
        TextfileCollector(str(tmp_path / "none")).read()


@given(text=st.one_of(st.text(), st.text(alphabet='ab{}="\\,\n 1.e+#TYPE', max_size=60)))
def test_any_text_is_refused_or_can_be_read_by_a_scraper(text: str) -> None:
    families: tuple[TextfileFamily, ...] = ()
    with suppress(BadLine):
        families = parse_text(text)
    for family in families:
        for labels, value in family.samples:
            line = f"{family.name}{{{labels}}} {value}\n" if labels else f"{family.name} {value}\n"
            (found,) = text_string_to_metric_families(line)
            assert len(found.samples) == 1
