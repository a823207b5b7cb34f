"""Missing or capped readings give a range of speeds, and advice from the range's worse end."""

import pytest

from tests.support.builders.power_logs import estimate_of, run_on

START = 1_790_000_010
OPTIONS = ("--budget=26kW",)


def rack_log(cell, limit_watts=700):
    """Return a log of four nodes with eight GPUs. `cell(node, gpu)` is a GPU's draw."""
    rows = (
        f"{START + 5 * step},n{node},{gpu},{cell(node, gpu)},{limit_watts}\n"
        for step in range(40)
        for node in range(4)
        for gpu in range(8)
    )
    return {"log.csv": ("timestamp,host,index,power.draw,power.limit\n" + "".join(rows)).encode()}


HALF_UNREAD = rack_log(lambda _, gpu: 700 if gpu < 4 else "[N/A]")
NODE_UNREAD = rack_log(lambda node, _: 700 if node < 3 else "[N/A]")
CAPPED = rack_log(lambda *_: 399, limit_watts=400)


@pytest.mark.parametrize(
    ("files", "cause"),
    [
        (HALF_UNREAD, "readings of 16 GPUs are missing"),
        (NODE_UNREAD, "readings of 1 node are missing"),
        (CAPPED, "power limits held GPUs back"),
    ],
    ids=["GPUs without readings", "node without readings", "capped"],
)
def test_unknown_demand_counts_as_full_load_and_gives_a_range(tmp_path, files, cause):
    busy = estimate_of(tmp_path / "busy", rack_log(lambda *_: 700), *OPTIONS)["outlook"]

    document = estimate_of(tmp_path / "unknown", files, *OPTIONS)
    text = " ".join(run_on(tmp_path / "unknown", files, *OPTIONS).split())

    outlook = document["outlook"]
    speed = outlook["rows"][0]["strict_speed_ratio"]
    assert speed == pytest.approx(busy["rows"][0]["strict_speed_ratio"], abs=0.002)
    assert outlook["added_nodes"] == busy["added_nodes"]
    assert document["speed_error_points"] is None
    (least,) = (case for case in outlook["alternatives"] if case["case"] == "least_demand")
    assert least["strict_speed_ratio"] > speed + 0.1
    assert f"at 26,000 W Demand is partly unknown, because {cause}." in text
    assert f"{speed:.0%} to {least['strict_speed_ratio']:.0%}" in text


def test_speed_at_the_highest_demand_is_not_called_the_most_that_nodes_reach(tmp_path):
    text = " ".join(run_on(tmp_path, CAPPED, "--budget=24kW").split())

    assert "No more nodes fit: at the highest possible demand, the present nodes reach" in text


def test_floors_that_do_not_fit_name_the_gpus_without_readings(tmp_path):
    text = " ".join(run_on(tmp_path, HALF_UNREAD, "--budget=16kW").split())

    assert "too low even for the floors" in text
    assert "The floors include 16 GPUs without readings." in text


def test_whole_log_has_no_range(tmp_path):
    text = run_on(tmp_path, rack_log(lambda *_: 690), *OPTIONS)

    assert "partly unknown" not in text
    assert "lowest demand" not in text


@pytest.mark.parametrize("files", [HALF_UNREAD, NODE_UNREAD])
def test_highest_draw_of_a_partly_read_rack_reaches_that_of_a_busy_one(tmp_path, files):
    busy = estimate_of(tmp_path / "busy", rack_log(lambda *_: 700), *OPTIONS)["recording"]

    recording = estimate_of(tmp_path / "unknown", files, *OPTIONS)["recording"]

    assert recording["highest_watts"] < 26_000
    assert recording["highest_watts_max"] == pytest.approx(busy["highest_watts"], abs=1)
    assert "The rack may have been above" in " ".join(
        run_on(tmp_path / "unknown", files, *OPTIONS).split()
    )


def test_gain_of_a_peak_under_recorded_limits_is_a_range(tmp_path):
    advice = " ".join(estimate_of(tmp_path, CAPPED, *OPTIONS)["strict_budget_advice"])

    assert "limits lifted, the recorded load would gain 0 to 20 points of speed." in advice


@pytest.mark.parametrize(
    ("maximum_watts", "verdict"),
    [(470, "was never above"), (500, "was never above"), (695, "may have been above")],
)
def test_maxima_of_a_weights_and_biases_chart_bound_the_draw(tmp_path, maximum_watts, verdict):
    endings = ("", "__MIN", "__MAX")
    names = (f"run - system/gpu.{gpu}.powerWatts{end}" for gpu in range(8) for end in endings)
    cells = ",".join([f"470,300,{maximum_watts}"] * 8)
    lines = [f"Relative Time (Process),{','.join(names)}"]
    lines += (f"{15 * step},{cells}" for step in range(40))
    files = {"chart.csv": "\n".join(lines).encode()}

    text = " ".join(run_on(tmp_path, files, "--budget=7kW", "--recorded-limit=700").split())

    assert f"The rack {verdict} the budget." in text


def test_second_die_of_an_mi250_is_no_missing_gpu(tmp_path):
    rows = (
        f"{START + 5 * step},{gpu},AMD Instinct MI250X,{'N/A' if gpu % 2 else 400 + step}\n"
        for step in range(40)
        for gpu in range(8)
    )
    files = {"n1.csv": ("timestamp,index,name,power.draw\n" + "".join(rows)).encode()}

    (node,) = estimate_of(tmp_path, files)["demand"]

    assert (node["gpus"], node["unread_gpus"]) == (4, 0)
