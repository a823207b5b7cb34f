"""`power capacity --file` uses every GPU in a power log, or says which ones it left out.

If it refuses a log, the reason that it gives is true.
"""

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
            chart(RUN, metric="gpu.process.{}.powerWatts"),
            (f"--columns=power={RUN} - system/gpu.process.0.powerWatts",),
            "Only",
        ),
    ],
    ids=["same-name", "pandas", "three-digits", "letters", "numbered", "unknown-metric"],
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
    assert "usable reading: GPU 1 of log." in warnings_of(tmp_path, files)


def test_gap_in_the_numbering_is_named(tmp_path):
    files = table("time,gpu,power", ["0,400", "3,400"])

    assert "has GPU 3, but no GPU 1, 2." in warnings_of(tmp_path, files)


@pytest.mark.parametrize(
    "files",
    [
        table("time,gpu,power", ["1,400", "2,400"]),
        table("time,host,gpu,power", ["a,0,400", "a,1,400", "b,2,400", "b,3,400"]),
        table("time,total_power,gpu0_power,gpu1_power,gpu0_temp", ["810,400,410,60"]),
        table("time,index,power.draw,power.draw.instant,power.limit", ["0,400,410,700"]),
        table("time,gpu0_power,gpu1_power", ["400,", ",410"]),
    ],
    ids=["from-one", "numbered-across-nodes", "total", "nvidia-smi", "sparse"],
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
