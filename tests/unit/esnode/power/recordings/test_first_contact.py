"""Tests the output and errors that a new user gets from `esnode power capacity` on their own power
logs.
"""

import random
import re
import textwrap
import zipfile

import pytest
from click.testing import CliRunner

from esnode.cli import cli
from esnode.cli.power.capacity import verdict
from esnode.power.recordings.log_files import LogFile
from esnode.power.recordings.log_table import LogOptions, LogTable
from tests.support.builders.power_logs import estimate_of
from tests.support.fakes.failing_disk import fail_lookups

START = 1_790_000_010


def two_nodes(is_missing=lambda step, node, gpu: False):
    rows = (
        f"{START + 15 * step},n{node},{gpu},{680 if node == 0 and step >= 30 else 70}\n"
        for step in range(40)
        for node in (0, 1)
        for gpu in (0, 1)
        if not is_missing(step, node, gpu)
    )
    return "time,host,gpu,power\n" + "".join(rows)


def run(folder, text, *options):
    (folder / "n1.csv").write_text(text)
    words = ["--budget=3kW", "--gpu-min=200", "--gpu-max=700", f"--file={folder}/n1.csv", *options]
    return CliRunner().invoke(cli, ["power", "capacity", *words], catch_exceptions=False)


def test_answer_warnings_and_next_step_fit_one_screen(tmp_path):
    brief = run(tmp_path, two_nodes(), "--budget=2.8kW").stdout.splitlines()
    wide = run(tmp_path, two_nodes(), "--budget=2.8kW", "--wide").stdout.splitlines()

    assert sum(len(textwrap.wrap(line, 80)) or 1 for line in brief) <= 24
    assert brief[:3] == wide[:3]
    warnings = [line for line in wide if line.startswith("!")]
    assert warnings
    assert set(warnings) <= set(brief)
    assert brief[-2].startswith("Next: Install esnode")


def test_proposed_peak_names_what_the_breakers_need(tmp_path):
    proposed = run(tmp_path, two_nodes(), "--budget=2.8kW").stdout
    given = run(tmp_path, two_nodes(), "--budget=2.8kW", "--peak=3.5kW").stdout

    assert "Recommended: esnode with a peak" in proposed
    assert "The breakers must be rated for the proposed peak." in proposed
    assert "proposed" not in given


def test_advice_for_unknown_columns_of_several_gpus_works(tmp_path):
    text = two_nodes().replace("time,host,gpu,power", "time,host,SLOT,VAL")

    refused = run(tmp_path, text)
    advised = run(tmp_path, text, "--columns=power=VAL,gpu=SLOT")

    assert "--columns power=NAME,gpu=NAME" in refused.stderr
    assert "Read 2 nodes with 4 GPUs" in advised.stdout


@pytest.mark.parametrize("gpus", [(0,), (0, 1)])
def test_gap_during_an_overload_does_not_hide_it(tmp_path, gpus):
    text = two_nodes(lambda step, node, gpu: step >= 25 and node == 1 and gpu in gpus)

    recording = estimate_of(tmp_path, {"log.csv": text.encode()}, "--budget=2.55kW")["recording"]

    assert recording["highest_watts"] == 725 + 2.5 * (680 + 70)
    assert recording["above_budget_seconds"] == 150
    assert recording["coverage_ratio"] < 0.95


def test_time_without_any_reading_stays_unknown(tmp_path):
    text = two_nodes(lambda step, node, gpu: 10 <= step < 20)

    draws = estimate_of(tmp_path, {"log.csv": text.encode()})["recording"]["highest_draws"]

    assert [draw["watts"] for draw in draws[10:20]] == 10 * [None]
    assert "never above" not in run(tmp_path, text).stdout


@pytest.mark.parametrize(
    ("header", "row"),
    [
        ("sec,mw", "{seconds}.5,400000"),
        ("time_s;gpu_power", "{seconds},25;400,0"),
        ("Time (s),Power Used", "{seconds},400"),
        ("elapsed_ms,gpu_power", "{seconds}000,400"),
        ("time_s,gpu_power", "1790000{seconds:03},400"),
    ],
)
def test_times_may_count_from_the_start(tmp_path, header, row):
    rows = (row.format(seconds=seconds) for seconds in range(0, 601, 15))

    text = run(tmp_path, "\n".join((header, *rows))).stdout

    assert "The record spans only 10 minutes" in text
    assert "The highest draw was 0.68 kW" in text


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("time_s,gpu_power\n15 s,400\n30 s,400", "as a plain number"),
        ('time_s,gpu_power\n"1,015.5",400\n"1,030.5",400', "as a plain number"),
        ('[\n  {\n    "ts": 1790000000,\n    "power_w": 400\n  }\n]', "is a JSON array"),
    ],
)
def test_refusal_names_the_unreadable_form(tmp_path, text, advice):
    assert advice in run(tmp_path, text).stderr


@pytest.mark.parametrize("time", ["04-03-2021 13:32:{}", "4/3/21 1:32:{} PM"])
def test_suggested_column_and_time_formats_work(tmp_path, time):
    rows = (f"{time.format(second)},900,51,300" for second in (10, 25, 40))
    text = "\n".join(("Time,Memory Clock,CPU Temperature,GPU ASIC Power [W]", *rows))

    name = re.search(r"one of: (.*)\. If", run(tmp_path, text).stderr)[1]
    column = f"--columns=power={name}"
    time_formats = re.findall("'(%.*?)'", run(tmp_path, text, column).stderr)

    assert len(time_formats) == 2
    for time_format in time_formats:
        assert run(tmp_path, text, column, f"--time-format={time_format}").exit_code == 0


def test_torn_first_line_of_json_is_counted(tmp_path):
    rows = (f'{{"ts": {START + 15 * step}, "gpu": 0, "power": 300}}' for step in range(9))
    assert "1 torn or unreadable line" in run(tmp_path, "\n".join(rows)[5:]).stdout


@pytest.mark.parametrize("order", ["ascending", "descending", "random"])
def test_later_pass_skips_lines_but_no_wanted_reading(tmp_path, order):
    header, *rows = two_nodes().splitlines()
    rows[50:50] = [header, "17,n0", *40 * [""]]
    if order == "descending":
        rows.reverse()
    elif order == "random":
        random.Random(1).shuffle(rows)
    path = tmp_path / "log.csv"
    path.write_text("\n".join((header, *rows)))
    table = LogTable(LogFile("log", lambda: path.open("rb")), LogOptions())

    def is_wanted(first_ms, last_ms):
        return first_ms <= 1000 * (START + 300) and last_ms >= 1000 * (START + 165)

    first_pass = list(table.readings(is_wanted))
    warning = table.skipped_warning

    assert len(first_pass) == 40
    assert list(table.readings(is_wanted)) == first_pass
    assert table.skipped_warning == warning


def test_time_format_without_a_year_is_refused_with_that_reason(tmp_path):
    rows = (f"02/28 13:32:{second},300" for second in (10, 25, 40))

    result = run(tmp_path, "\n".join(("time,power", *rows)), "--time-format=%m/%d %H:%M:%S")

    assert "--time-format has no year" in result.stderr


def test_log_that_cannot_be_examined_is_not_left_out(tmp_path, monkeypatch):
    (tmp_path / "n2.csv").write_text(two_nodes())
    fail_lookups(monkeypatch, tmp_path / "n2.csv")

    assert "Input/output error" in run(tmp_path, two_nodes(), f"--file={tmp_path}").stderr


def test_damaged_zstd_member_of_an_archive_gives_one_error(tmp_path):
    pytest.importorskip("compression.zstd")
    path = tmp_path / "logs.zip"
    with zipfile.ZipFile(path, "w", zipfile.ZIP_ZSTANDARD) as archive:
        archive.writestr("n2.csv", two_nodes())
    path.write_bytes(path.read_bytes().replace(b"\x28\xb5\x2f\xfd", bytes(4)))

    assert "logs.zip/n2.csv: " in run(tmp_path, two_nodes(), f"--file={path}").stderr


def test_recommendation_says_why_faster_fixed_limits_are_no_choice(monkeypatch):
    gain = {"points": -11.0, "against": "best_fixed", "method": "peak"}
    advice = {"method": "peak", "command": "set", "steps": [], "gain": gain}
    outlook = {"rows": [{"missing_watts": 0}], "peak_watts": 3500, "recommendation": advice}
    outlook["added_nodes"] = {"peak": 2, "best_fixed": 1}
    monkeypatch.setattr(verdict, "growth", lambda outlook: ())

    (line,) = verdict.recommendation({"outlook": outlook})

    assert "are 11 points faster, but they keep the budget only while demand stays" in line
