"""`power capacity --file` uses every GPU in a power log, or says which ones it left out.

If it refuses a log, the reason that it gives is true.
"""

import json

import pytest

from tests.support.builders.power_logs import estimate_of

RUN = "sunny-lake-42"


def table(header, cells, start=1_790_000_000):
    rows = (f"{start + 15 * step},{row}\n" for step in range(20) for row in cells)
    return {"log.csv": f"{header}\n{''.join(rows)}".encode()}


def chart(*runs, metric="gpu.{}.powerWatts", axis="Relative Time (Process)"):
    """Return a Weights & Biases export of four GPUs in each run."""
    names = [
        f'"{run} - system/{metric.format(gpu)}{ending}"'
        for run in runs
        for gpu in range(4)
        for ending in ("", "__MIN", "__MAX")
    ]
    return table(",".join([f'"{axis}"', *names]), [",".join(['"495.5"'] * len(names))], start=0)


def gpus_of(document):
    return {node["node"]: node["gpus"] for node in document["demand"]}


def warnings_of(folder, files, *options):
    return " ".join(estimate_of(folder, files, *options)["warnings"])


def refusal_of(folder, files, *options):
    with pytest.raises(AssertionError) as refused:
        estimate_of(folder, files, *options)
    return " ".join(str(refused.value).split())


@pytest.mark.parametrize("options", [(), (f"--columns=power={RUN} - system/gpu.0.powerWatts",)])
@pytest.mark.parametrize("axis", ["Relative Time (Process)", "Relative Time (Wall)"])
def test_weights_and_biases_chart_is_read_whole(tmp_path, axis, options):
    document = estimate_of(tmp_path, chart(RUN, axis=axis), *options)

    assert gpus_of(document) == {RUN: 4}
    assert not any("more GPUs" in warning for warning in document["warnings"])


def test_each_run_of_a_chart_is_a_node(tmp_path):
    assert gpus_of(estimate_of(tmp_path, chart(RUN, "calm-sea-7"))) == {RUN: 4, "calm-sea-7": 4}


def test_system_metrics_from_the_api_are_read(tmp_path):
    metrics = ("powerWatts", "powerPercent", "enforcedPowerLimitWatts", "temp")
    names = [f"system.gpu.{gpu}.{metric}" for gpu in (0, 1) for metric in metrics]
    files = table(",".join(["_timestamp", *names]), ["400,57,700,60,410,58,700,61"])

    document = estimate_of(tmp_path, files)

    assert gpus_of(document) == {"log": 2}
    assert document["warnings"] == []


@pytest.mark.parametrize(
    ("files", "options", "unread"),
    [
        (table("time,power,power", ["400,410"]), (), "and not power."),
        (table("time,power,power.1,power.2", ["400,410,420"]), (), "and not power."),
        (table("time,gpu0_power,gpu100_power", ["400,410"]), (), "gpu100_power"),
        (table("time,r7_a_watts,r7_b_watts", ["400,410"]), ("--columns=power=r7_a_watts",), "r7_b"),
        (table("time,gpu,a1_pw,a2_pw", ["0,400,410"]), ("--columns=power=a1_pw",), None),
        (
            chart(RUN, metric="gpu.other.{}.powerWatts"),
            (f"--columns=power={RUN} - system/gpu.other.0.powerWatts",),
            f"and not {RUN} - system/gpu.other.1.powerWatts",
        ),
        (table("time,gpu0_power,gpu0_util,gpu1_util", ["400,99,99"]), (), "and not gpu1_util."),
        (table("time,main,gpu1_power", ["400,410"]), ("--columns=power=main",), "not gpu1_power"),
        (table("Time,n1 GPU 0,n1 GPU 1,Value", ["400,410,300"]), (), "n1 GPU 0, n1 GPU 1."),
    ],
    ids=[
        "same-name",
        "pandas",
        "three-digits",
        "letters",
        "numbered",
        "unknown-metric",
        "other-quantity",
        "beside-chosen",
        "legends",
    ],
)
def test_columns_that_may_be_more_gpus_are_read_or_named(tmp_path, files, options, unread):
    document = estimate_of(tmp_path, files, *options)

    if unread is None:
        assert sum(gpus_of(document).values()) == 2
    else:
        assert unread in " ".join(document["warnings"])


@pytest.mark.parametrize(
    "files",
    [
        table("time,gpu0_power,gpu1_power", ["400,"]),
        table("time,gpu0_power,gpu1_power", ["400,N/A"]),
        table("time,gpu,power", ["0,400", "1,"]),
        table("time,gpu,power", ["0,400", "1,[N/A]"]),
    ],
)
def test_gpu_without_readings_is_named(tmp_path, files):
    assert "Full load assumed for GPU 1 of log:" in warnings_of(tmp_path, files)


def test_gap_in_the_numbering_is_named(tmp_path):
    files = table("time,gpu,power", ["0,400", "3,400"])

    assert "Full load assumed for GPU 1 of log, GPU 2 of log:" in warnings_of(tmp_path, files)


@pytest.mark.parametrize(
    "files",
    [
        table("time,gpu,power", ["1,400", "2,400"]),
        table("time,host,gpu,power", ["a,0,400", "a,1,400", "b,2,400", "b,3,400"]),
        table("time,total_power,gpu0_power,gpu1_power,gpu0_temp", ["810,400,410,60"]),
        table("time,index,power.draw,power.draw.instant,power.limit", ["0,400,410,700"]),
        table("time,gpu0_power,gpu1_power", ["400,", ",410"]),
        table("time,gpu_power,gpu0_power,gpu1_power", ["810,400,410"]),
        table("time,gpu,power,power_5,power_95", ["0,400,300,500"]),
        table("time,host,gpu0_power,event", ["n1,400,", ",,epoch"]),
        table("time,gpu_power,GPU 8-pin,GPU 12V", ["400,150,12"]),
        table("time,count,index,power.draw", ["2,0,400", "2,1,410"]),
        table("time,count,gpu,power", ["60,0,400"]),
    ],
    ids=[
        "from-one",
        "numbered-across-nodes",
        "total",
        "nvidia-smi",
        "sparse",
        "unnumbered-total",
        "percentiles",
        "events",
        "rails",
        "true-count",
        "count-of-samples",
    ],
)
def test_whole_log_gets_no_such_warning(tmp_path, files):
    assert warnings_of(tmp_path, files, "--recorded-limit=700") == ""


@pytest.mark.parametrize(
    ("header", "columns"), [("1,2,3", "time,power,power"), ("time,a,b", "power=a,power=b")]
)
def test_several_columns_named_as_power_are_refused(tmp_path, header, columns):
    refusal = refusal_of(tmp_path, table(header, ["400,410"]), f"--columns={columns}")

    assert "gpu0_power, gpu1_power" in refusal


def test_power_may_have_another_name_in_each_file(tmp_path):
    files = {f"{name}.csv": table(f"time,gpu,{name}", ["0,400"])["log.csv"] for name in "ab"}

    assert gpus_of(estimate_of(tmp_path, files, "--columns=power=a,power=b")) == {"a": 1, "b": 1}


@pytest.mark.parametrize("third", ["fan.speed", "cpu", "host_memory"])
def test_log_without_a_draw_is_told_so(tmp_path, third):
    files = table(f"timestamp,memory.used,utilization.gpu,{third}", ["900,40,3"])

    assert "has no column power.draw" in refusal_of(tmp_path, files)


def test_line_break_in_a_cell_is_located(tmp_path):
    refusal = refusal_of(tmp_path, table("time,gpu,power.draw", ['0,"400\nW"']))

    assert "line 2: the cell in the column power.draw has a line break" in refusal


def test_gap_before_the_first_gpu_includes_gpu_0(tmp_path):
    assert "for GPU 0 of log, GPU 1 of log:" in warnings_of(
        tmp_path, table("time,gpu,power", ["2,400"])
    )


def test_chosen_column_of_the_only_gpu_gets_no_warning(tmp_path):
    files = table("time,gpu0_pw,gpu0_power_pct,cpu_power", ["400,57,90"])

    assert "more GPUs" not in warnings_of(tmp_path, files, "--columns=power=gpu0_pw")


@pytest.mark.parametrize(
    "files",
    [
        table("timestamp,cpu_power,gpu_power,gpu_count", ["42,600,4"]),
        table("timestamp,count,index,power.draw", ["4,0,400", "4,1,410"]),
    ],
    ids=["codecarbon", "nvidia-smi"],
)
def test_stated_count_adds_the_gpus_that_were_not_read(tmp_path, files):
    assert gpus_of(estimate_of(tmp_path, files)) == {"log": 4}


@pytest.mark.parametrize("line", ["No devices were found", "2026/03/14 10:0"])
def test_log_without_rows_is_named_beside_a_usable_log(tmp_path, line):
    files = table("time,gpu,power", ["0,400"]) | {"dead.csv": f"time,gpu,power\n{line}".encode()}

    assert "Full load assumed for dead:" in warnings_of(tmp_path, files)


def test_rotated_log_before_the_period_is_not_a_missing_gpu(tmp_path):
    files = {
        f"n1-{day}.csv": table("time,uuid,power", ["GPU-a,400"], start)["log.csv"]
        for day, start in (("2026-09-20", 1_789_900_000), ("2026-09-21", 1_790_000_000))
    }

    assert "Left out" not in warnings_of(tmp_path, files, "--since=2026-09-21T00:00")


def test_empty_log_with_another_nodes_file_name_is_named(tmp_path):
    files = {
        "n1/gpus.csv": table("time,gpu,power", ["0,400"])["log.csv"],
        "n2/gpus.csv": b"time,gpu,power\n",
    }

    assert "n2/gpus.csv has no readings" in warnings_of(tmp_path, files)


@pytest.mark.parametrize(
    ("header", "columns"),
    [("1,2,3,4", "time,gpu,power,power"), ("time,gpu,a,b", "power=a,power=b")],
)
def test_first_power_is_read_if_each_row_names_its_gpu(tmp_path, header, columns):
    files = table(header, ["0,400,100", "1,400,100"])
    if "=" not in columns:
        files["log.csv"] = files["log.csv"].partition(b"\n")[2]

    document = estimate_of(tmp_path, files, f"--columns={columns}")

    assert gpus_of(document) == {"log": 2}
    assert document["rows"][0]["gpu_watts"] == 400


def test_chart_of_the_process_gpus_is_read_whole(tmp_path):
    files = chart(RUN, metric="gpu.process.{}.powerWatts")

    assert gpus_of(estimate_of(tmp_path, files)) == {RUN: 4}


def test_process_copy_of_a_gpu_counts_once(tmp_path):
    names = [f"system.gpu.{gpu}.powerWatts" for gpu in ("process.0", "0", "1")]
    document = estimate_of(tmp_path, table(",".join(["_timestamp", *names]), ["400,400,410"]))

    assert gpus_of(document) == {"log": 2}
    assert not any("more GPUs" in warning for warning in document["warnings"])


def test_each_label_of_a_shared_run_is_a_node(tmp_path):
    name = f"{RUN} - system/gpu.0.powerWatts"
    document = estimate_of(tmp_path, table(f"time,{name},{name}/l:n2", ["400,410"]))

    assert gpus_of(document) == {RUN: 1, f"{RUN}-n2": 1}


def test_runs_that_differ_after_a_colon_stay_apart(tmp_path):
    assert gpus_of(estimate_of(tmp_path, chart("lr:1", "lr:2"))) == {"lr-1": 4, "lr-2": 4}


def test_group_of_runs_is_named(tmp_path):
    assert "Group: ddp may be the mean of several runs" in warnings_of(
        tmp_path, chart("Group: ddp")
    )


def test_chart_without_a_time_is_told_so(tmp_path):
    files = chart(RUN, axis="Step")

    assert "has no column with a time" in refusal_of(tmp_path, files)
    assert gpus_of(estimate_of(tmp_path, files, "--interval=15s")) == {RUN: 4}


def test_chart_of_limits_is_told_that_it_has_no_draw(tmp_path):
    files = chart(RUN, metric="gpu.{}.enforcedPowerLimitWatts")

    assert "has no column power.draw" in refusal_of(tmp_path, files)


def json_lines(*phases):
    """Return a log in which each dictionary is repeated on 30 lines."""
    rows = [row for row in phases for _ in range(30)]
    lines = (
        json.dumps({"time": 1_790_000_000 + 15 * step, **row}) for step, row in enumerate(rows)
    )
    return {"log.jsonl": "\n".join(lines).encode()}


@pytest.mark.parametrize("key", ["gpu{}_power_w", "GPU {}", "system.gpu.{}.powerWatts"])
@pytest.mark.parametrize("early_count", [0, 1, 2])
def test_gpus_that_start_late_in_json_lines_are_read(tmp_path, key, early_count):
    phases = ({key.format(gpu): 400 for gpu in range(count)} for count in (early_count, 4))

    assert gpus_of(estimate_of(tmp_path, json_lines(*phases))) == {"log": 4}


def test_other_late_keys_do_not_change_the_columns(tmp_path):
    draws = {"gpu0_power": 400, "gpu1_power": 400}
    summary = {"host": "n1", "gpu": "H100", "power": 800, "gpu0_power_draw": 100}

    document = estimate_of(tmp_path, json_lines(draws, draws | summary))

    assert gpus_of(document) == {"log": 2}
    assert document["rows"][0]["gpu_watts"] == 400
