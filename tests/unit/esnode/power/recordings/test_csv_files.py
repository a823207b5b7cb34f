"""`esnode power capacity --file` on the CSV of nvidia-smi and Grafana."""

import json
import math
from contextlib import suppress
from datetime import UTC, datetime

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from esnode.base.inputs.errors import BadValue
from esnode.cli import cli
from esnode.power.recordings.csv_cells import parse_cell_time, parse_cell_watts
from esnode.power.recordings.matchers import Matcher, parse_matchers, selector
from tests.support.harness.views.html_pages import read_page

START = 1_790_000_000
TIMES = [datetime.fromtimestamp(START + 5 * step, UTC) for step in range(6)]
GPUS = [(node, gpu, watts) for node, watts in (("n1", 680.125), ("n2", 70.5)) for gpu in (0, 1)]
H100 = "NVIDIA H100 80GB HBM3"
HEADER = "timestamp, index, name, power.draw [W], power.limit [W]"


def smi(node, unit=" W"):
    lines = [
        f"{at:%Y/%m/%d %H:%M:%S}.00{gpu}, {gpu}, {H100}, {watts}{unit}, 700.00{unit}"
        for at in TIMES
        for name, gpu, watts in GPUS
        if name == node
    ]
    return "\n".join([HEADER, *lines, ""])


def wide(legend, time="{:%Y-%m-%d %H:%M:%S}".format, value="{} W".format, delimiter=","):
    names = (legend.format(node=node, gpu=gpu).replace('"', '""') for node, gpu, _ in GPUS)
    rows = [['"Time"', *(f'"{name}"' for name in names)]]
    rows += [[time(at), *(value(watts) for _, _, watts in GPUS)] for at in TIMES]
    return "\r\n".join(delimiter.join(row) for row in rows)


def long(header, row):
    rows = (row.format(at=at, n=n, g=g, w=w) for at in reversed(TIMES) for n, g, w in GPUS)
    return "\n".join([header, *rows])


def prefixed(node):
    return "".join(f"{node}: {line}" for line in smi(node).splitlines(keepends=True))


def per_gpu(names, cells):
    """One row per time, with the node's total and other figures beside the GPUs' columns."""
    header = ",".join(["timestamp,cpu_pct,power_w", *(names.format(g=g) for g in (0, 1))])
    return {
        f"{node}.csv": header
        + "".join(
            f"\n{at:%FT%T},41,1900" + f",{cells.format(w=w, mw=1000 * w)}" * 2 for at in TIMES
        )
        for node, _, w in GPUS
    }


def run(tmp_path, files, *more):
    words = ["power", "capacity", "--budget=3.7kW", "--gpu-min=200", "--gpu-max=700", "--json"]
    for name, text in files.items():
        (tmp_path / name).write_bytes(text if isinstance(text, bytes) else text.encode())
        words += ["--file", str(tmp_path / name)]
    return CliRunner().invoke(cli, [*words, *more], catch_exceptions=False)


FORMS = {
    "nvidia-smi": {"n1.csv": smi("n1"), "n2.csv": smi("n2")},
    "nounits": {"n1.csv": smi("n1", unit=""), "n2.csv": smi("n2", unit="")},
    "appended runs": {
        "n1.csv": smi("n1") + smi("n1").replace(" 14:13:", " 14:14:"),
        "n2.csv": smi("n2") + smi("n2").replace(" 14:13:", " 14:14:"),
    },
    "several columns per GPU": per_gpu("gpu{g}_util_pct,gpu{g}_temp_c,gpu{g}_power_w", "99,68,{w}"),
    "milliwatts": per_gpu("power_mw_gpu{g},temp_gpu{g},cpu{g}_power_w", "{mw},68,210"),
    "limits beside draws": per_gpu("GPU {g} Power Limit [W],GPU {g} Power [W]", "700,{w}"),
    "numbered": per_gpu("temp_{g},power_{g},mem_power_{g}", "68,{w},40"),
    "nodes in names": {"panel.csv": wide("{node}_gpu{gpu}_power_w", value=str)},
    "PowerShell": {"n1.csv": smi("n1").encode("utf-16"), "n2.csv": smi("n2").encode("utf-8-sig")},
    "pdsh": {"all.csv": prefixed("n1") + prefixed("n2")},
    "one file per node": {
        f"{node}.csv": "Time,GPU 0,GPU 1\n" + "".join(f"{at:%FT%TZ},{w},{w}\n" for at in TIMES)
        for node, _, w in GPUS
    },
    "legend": {"panel.csv": wide("{node} GPU {gpu}")},
    "short legend": {"panel.csv": wide("{node}:{gpu}", value=lambda watts: f"{watts / 1000} kW")},
    "labels": {
        "panel.csv": wide(
            'DCGM_FI_DEV_POWER_USAGE{{Hostname="{node}", gpu="{gpu}"}}',
            time=lambda at: str(round(1000 * at.timestamp())),
            value=str,
        )
    },
    "labels of dcgm-exporter 4.9": {
        "panel.csv": wide('DCGM_FI_DEV_BOARD_POWER_WATTS{{hostname="{node}", gpu="{gpu}"}}')
    },
    "German Excel": {
        "panel.csv": "sep=;\r\n"
        + wide(
            "{node}-gpu{gpu}",
            time="{:%d.%m.%Y %H:%M:%S}".format,
            value=lambda watts: str(watts).replace(".", ","),
            delimiter=";",
        )
    },
    "table": {"table.csv": long("Time,Hostname,gpu,Value #A", "{at:%F %T},{n},{g},{w}")},
    "series as rows": {"rows.csv": long("Series;Time;Value", "{n} GPU {g};{at:%FT%T+00:00};{w}")},
}


@pytest.mark.parametrize("form", FORMS)
def test_every_form_gives_the_same_estimate(tmp_path, form):
    result = run(tmp_path, FORMS[form])

    assert result.exit_code == 0, result.stderr
    document = json.loads(result.stdout)
    assert [node["node"] for node in document["demand"]] == ["n1", "n2"]
    assert document["demand"][0]["from"] == "2026-09-21T14:13:20Z"
    # 3.7 kW x 97 % x 92 % - 2 x 800 W leaves 425 W for each GPU, or 651 W for each busy one.
    assert document["rows"][0]["static_speed_ratio"] == pytest.approx(0.757, abs=0.002)
    assert document["rows"][0]["gpu_watts"] == pytest.approx(651, abs=1)
    assert document["warnings"] == []


def test_named_column_of_one_gpu_selects_that_column_of_every_gpu(tmp_path):
    expected = json.loads(run(tmp_path, FORMS["nvidia-smi"]).stdout)["rows"]

    result = run(tmp_path, per_gpu("gpu{g}_load,gpu{g}_pw", "99,{w}"), "--columns=power=gpu0_pw")

    assert json.loads(result.stdout)["rows"] == expected


def test_columns_beside_bare_legends_are_named_in_a_warning(tmp_path):
    rows = "".join(f"{at:%FT%TZ},680,680,200,31\n" for at in TIMES)

    document = json.loads(run(tmp_path, {"n1.csv": "Time,GPU 0,GPU 1,CPU 0,inlet\n" + rows}).stdout)

    assert [node["node"] for node in document["demand"]] == ["n1"]
    assert "CPU 0" in document["warnings"][0]
    assert "inlet" in document["warnings"][0]


@pytest.mark.parametrize("line", [2, 7, 14])
@pytest.mark.parametrize(
    "torn",
    [
        "2026/09/21 14:1",
        f"2026/09/21 14:13:30.000, 0, {H100}, 68",
        f"2026/09/21 14:13:30.000, 0, {H100}, 682026/09/21 14:13:31.000, 1, {H100}, 70 W, 700 W",
        f"\0\0\0\09/21 14:13:30.000, 0, {H100}, 680 W, 700.00 W",
        f"2026/09/21 14:13:30.000, 0, {H100}, 6\0\0, 700.00 W",
        '2026/09/21 14:13:30.000, 0, "NVIDIA H1',
    ],
)
def test_torn_line_is_skipped_and_counted(tmp_path, torn, line):
    expected = json.loads(run(tmp_path, FORMS["nvidia-smi"]).stdout)["rows"]
    lines = smi("n1").splitlines()
    lines.insert(line - 1, torn)

    result = run(tmp_path, {"n1.csv": "\n".join(lines), "n2.csv": smi("n2")})

    document = json.loads(result.stdout)
    assert document["rows"] == expected
    assert document["warnings"] == [
        f"1 torn or unreadable line(s) in {tmp_path}/n1.csv were skipped; the first is line {line}."
    ]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "has no header with a time column"),
        (smi("n1").partition("\n")[2], "has no header with a time column"),
        (HEADER, "has no readings"),
        (smi("n1") + smi("n2"), "line 15: starts again at an earlier time"),
        ("time,power\n" + "1790000000,300\n" * 40, "pass --gpus N"),
        ("index,power\n0,300\n", "pass --interval"),
        ("time,gpu,W1\n1790000000,0,300\n", "--columns power=NAME with one of: time, gpu, W1"),
        (b"\x1f\x8b\x08 cut off", "while decompressing"),
        (smi("n1").replace("power.draw", "fan.speed"), "line 1: has no column power.draw"),
        (smi("n1").replace("680.125 W", "68 %"), "line 2: '68 %' is not a power"),
        (smi("n1").replace("680.125 W", "[N/A]"), "has no GPU reading"),
        (smi("n1").replace(", 700.00 W", ""), "line 2: has 4 cells, but the header has 5"),
        (
            smi("n1").replace("2026/09/21", "09/10/2026"),
            "line 2: '09/10/2026 14:13:20.000' is ambig",
        ),
        (wide("GPU {gpu}"), "line 1: has columns of the same name"),
        ("Time,gpu-01,gpu-02\n1790000000,900,900", "cannot tell the GPU of 'gpu-01'"),
    ],
)
def test_unusable_file_gets_one_error_with_its_line(tmp_path, text, error):
    result = run(tmp_path, {"n1.csv": text})

    assert (result.exit_code, result.stdout) == (2, "")
    assert "n1.csv" in result.stderr
    assert error in result.stderr
    assert len(result.stderr.splitlines()) == 1


@pytest.mark.parametrize(
    ("option", "error"),
    [
        ("--select=a=b", "--select needs --prometheus"),
        ("--prometheus=localhost", "either --prometheus or --file"),
        ("--margin=60%", "between 0% and 50%"),
        ("--gpu-min=800", "must be below the highest"),
        ("--since=2026-09-22", "no readings after --since"),
        ("--html=/nowhere/page.html", "/nowhere does not exist"),
        ("--peak=3kW", "must be above the budget"),
    ],
)
def test_option_that_cannot_apply_is_refused(tmp_path, option, error):
    result = run(tmp_path, FORMS["legend"], option)

    assert result.exit_code == 2
    assert error in result.stderr


def test_page_has_the_conclusion_then_charts_then_assumptions(tmp_path):
    files = {"<b>.csv": smi("n1"), "n2.csv": smi("n2")}

    result = run(tmp_path, files, "--budget=5kW", "--html", str(tmp_path / "page.html"))

    assert json.loads(result.stdout)["uncapped_draw"][0]["watts"] == round(725 + 2.5 * 750.625)
    page = read_page((tmp_path / "page.html").read_text())
    firsts = ("With 2 nodes, esnode", "Demand against", "Work against", "Assumptions", "<b>, n2")
    order = [next(i for i, text in enumerate(page.texts) if text.startswith(t)) for t in firsts]
    assert (page.charts, order) == (2, sorted(order))


def test_page_replaces_an_earlier_page_but_no_recording(tmp_path):
    files, page = {"n1.csv": smi("n1")}, str(tmp_path / "page.html")

    refused = run(tmp_path, files, "--html", str(tmp_path / "n1.csv"))

    assert (refused.exit_code, (tmp_path / "n1.csv").read_text()) == (2, files["n1.csv"])
    assert [run(tmp_path, files, "--html", page).exit_code for _ in range(2)] == [0, 0]


def test_node_without_a_usable_reading_is_named(tmp_path):
    files = {"n1.csv": smi("n1"), "n2.csv": smi("n2").replace("70.5 W", "[N/A]")}

    assert "Full load assumed for n2: no usable reading." in run(tmp_path, files).stdout


def test_one_job_on_all_nodes_is_no_faster_than_independent_gpus(tmp_path):
    files = {"n1.csv": smi("n1"), "n2.csv": smi("n2").replace("70.5", "300")}

    alone, together = (
        json.loads(run(tmp_path, files, f"--job-size={size}").stdout)["rows"][0]["speed_ratio"]
        for size in ("gpu", "all")
    )

    assert together < alone


@given(st.text(max_size=30) | st.from_regex(r"[0-9TZ :/.,+kWeAPM-]{0,30}", fullmatch=True))
def test_cell_parsers_only_raise_bad_value(text):
    with suppress(BadValue):
        assert isinstance(parse_cell_time(text), int)
    with suppress(BadValue):
        assert isinstance(parse_cell_watts(text), float)


@given(st.floats(4, 3000))
def test_watts_survive_either_decimal_separator(watts):
    for text in (f"{watts:,.2f} W", f"{watts:.3f}".replace(".", ","), f"{watts / 1000:.5f} kW"):
        assert math.isclose(parse_cell_watts(text), watts, abs_tol=0.011)


LABELS = st.from_regex(r"[a-z_][a-z0-9_]{0,5}", fullmatch=True)
VALUES = st.text(st.characters(min_codepoint=32, codec="utf-8"), max_size=12)


@given(st.lists(st.builds(Matcher, LABELS, st.sampled_from(["=", "!=", "=~", "!~"]), VALUES)))
def test_matchers_survive_a_round_trip(matchers):
    assert parse_matchers(selector(matchers)) == matchers


@pytest.mark.parametrize("text", ['a="b"} or up{c="d"', "a", 'a=="b"', 'a="b" c="d"', "sum(up)"])
def test_anything_but_matchers_is_refused(text):
    assert parse_matchers(text) is None


def test_second_feed_fits_more_nodes_that_are_slower_on_one_feed(tmp_path):
    files = {"n1.csv": smi("n1")}

    done = run(tmp_path, files, "--budget=100kW", "--add=0", "--second-feed")

    ordinary, within, above = json.loads(done.stdout)["second_feed"]
    assert (within["budget_watts"], within["peak_watts"]) == (125_000, None)
    assert (above["budget_watts"], above["peak_watts"]) == (125_000, 156_250)
    assert ordinary["nodes"] < within["nodes"] < above["nodes"]
    assert above["nodes"] == pytest.approx(1.25 * ordinary["nodes"], abs=1)
    assert ordinary["one_feed_speed_ratio"] == ordinary["speed_ratio"]
    assert above["one_feed_speed_ratio"] < within["one_feed_speed_ratio"] < within["speed_ratio"]
    for option, advice in (("--fallback=3kW", "omit --fallback"), ("--by=rack", "name one rack")):
        refused = run(tmp_path, files, "--second-feed", option)
        assert refused.exit_code == 2
        assert advice in refused.output


@pytest.mark.parametrize("key", ["node", "gpu"])
@pytest.mark.parametrize("value", [None, ""])
def test_reading_without_a_name_is_not_counted_as_another_gpu(tmp_path, key, value):
    rows = [
        {"ts": 1_790_000_000 + 15 * step, "node": "n1", "gpu": gpu, "power_w": 400}
        for step in range(40)
        for gpu in range(2)
    ]
    rows[6][key] = value

    result = run(tmp_path, {"log.jsonl": "\n".join(map(json.dumps, rows))})

    assert f"log.jsonl: some readings name their {key}," in result.stderr.lower()
