"""GPU power logs in any format give the same estimate, which agrees with their readings."""

import io
import random
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.cli.power.capacity.screen import render_capacity
from esnode.cli.power.capacity.verdict import short_record_warning
from esnode.power.forecast.track import STEPS_MAX, Track
from esnode.power.recordings import RecordingError
from esnode.power.recordings.log_files import LogFile
from esnode.power.recordings.log_table import LogOptions, LogTable
from tests.support.builders.power_logs import FORMS, SMI, History, estimate_of, result_of, run_on


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_generated_history_gives_one_result_in_every_form(tmp_path, seed):
    history = History(seed)
    budget = f"--budget={len(history.nodes) * (230 + 800 * len(history.gpus))}"

    results = {
        form: result_of(estimate_of(tmp_path / form, *write(history), budget))
        for form, write in FORMS.items()
    }

    nodes, _, rows, _ = expected = results["nvidia-smi"]
    assert nodes == [(name, len(history.gpus), 1) for name in history.nodes]
    assert 0 < rows[0]["static_speed_ratio"] < 1
    assert [form for form, result in results.items() if result != expected] == []


@given(
    st.sampled_from(sorted(FORMS)),
    st.integers(0, 200),
    st.integers(0, 9),
    st.text(',; \n#:"{[0W', max_size=4),
)
def test_damaged_log_only_raises_a_recording_error(form, at, length, text):
    data = min(FORMS[form](History(1))[0].items())[1]
    data = data[:at] + text.encode() + data[at + length :]
    with suppress(RecordingError):
        table = LogTable(LogFile("log", lambda: io.BufferedReader(io.BytesIO(data))), LogOptions())
        assert all(isinstance(watts, float) for _, _, watts in table.readings(lambda *_: True))


def log(busy_watts, steps=40):
    """Return the log of a busy node and an idle node, with two GPUs each."""
    rows = (
        f"{1_790_000_010 + 15 * step},n{node},{gpu},{70 if node else busy_watts(step)}\n"
        for step in range(steps)
        for node in (0, 1)
        for gpu in (0, 1)
    )
    return {"log.csv": ("time,host,gpu,power\n" + "".join(rows)).encode()}


def test_overload_between_the_sampled_windows_is_reported(tmp_path):
    files = log(lambda step: 700 if step == 1234 else 100, steps=4000)

    document = estimate_of(tmp_path, files, "--budget=2.6kW")

    assert max(one["watts"] for one in document["uncapped_draw"]) < 2600
    read = document["recording"]
    assert (read["highest_watts"], read["above_budget_seconds"]) == (725 + 2.5 * 770, 15)


@pytest.mark.slow
def test_sampled_windows_weigh_busy_times_truly(tmp_path):
    is_busy = [True] * 200 + [False] * 400
    random.Random(1).shuffle(is_busy)

    document = estimate_of(tmp_path, log(lambda step: 100 + 580 * is_busy[step // 8], steps=4800))

    draws = [one["watts"] > 2000 for one in document["uncapped_draw"]]
    assert sum(draws) / len(draws) == pytest.approx(1 / 3, abs=0.015)


def test_flat_draw_is_predicted_with_its_cap_kept_and_lifted(tmp_path):
    files = log(lambda step: 398 + step % 3)

    guessed = estimate_of(tmp_path, files, "--budget=3.6kW")
    given = estimate_of(tmp_path, files, "--budget=3.6kW", "--recorded-limit=400")["outlook"]

    assert "flat at 400 W" in guessed["warnings"][0]
    assert guessed["outlook"]["rows"] == given["rows"]
    kept, uncapped, *_ = guessed["outlook"]["alternatives"]
    assert kept["strict_speed_ratio"] == kept["static_speed_ratio"] < 0.8
    assert given["rows"][0]["strict_speed_ratio"] > 0.95
    assert uncapped["static_speed_ratio"] == 1
    assert "power_raise_limits" in given["recommendation"]["steps"][-1]


def test_fallback_is_predicted_like_an_equal_budget_and_is_recommended(tmp_path):
    files = log(lambda _: 340)

    document = estimate_of(tmp_path, files, "--budget=3.7kW", "--fallback=3.1kW")
    row = estimate_of(tmp_path, files, "--budget=3.1kW")["outlook"]["rows"][0]

    assert document["fallback"]["speed_ratio"] == row["strict_speed_ratio"] < 0.9
    assert document["outlook"]["recommendation"]["command"].endswith("--fallback 3100W --feeds A,B")


def test_fallback_below_the_floors_gets_its_minimum_and_no_command(tmp_path):
    document = estimate_of(tmp_path, log(lambda _: 340), "--budget=3.7kW", "--fallback=2kW")

    text = " ".join(render_capacity(document).split())
    assert "budget set" not in text
    assert f"must be at least {document['fallback']['lowest_watts']:,} W" in text


def test_noisy_steady_draw_is_not_taken_for_a_cap(tmp_path):
    rng = random.Random(1)
    assert estimate_of(tmp_path, log(lambda _: rng.randint(380, 400)))["warnings"] == []


@pytest.mark.parametrize(
    ("budget", "advice"),
    [
        ("3.7kW", "set RACK 3700W --breaker"),
        ("2.8kW", "set RACK 2800W --breaker"),
        ("9kW", "once you add nodes"),
    ],
)
def test_recommendation_beats_tuned_static_caps(tmp_path, budget, advice):
    assert advice in run_on(tmp_path, log(lambda _: 680), f"--budget={budget}")


def eight_servers(busy_count):
    rng = random.Random(1)
    rows = (
        f"{1_790_000_010 + 15 * step},n{node},{gpu},"
        f"{rng.randint(660, 680) if node < busy_count else 70}\n"
        for step in range(8)
        for node in range(8)
        for gpu in range(8)
    )
    return {"log.csv": ("time,host,gpu,power\n" + "".join(rows)).encode()}


def test_verdict_leads_with_the_nodes_that_can_be_added(tmp_path):
    document = estimate_of(tmp_path, eight_servers(6), "--budget=70kW", "--add=4")

    outlook = document["outlook"]
    for method, count in outlook["added_nodes"].items():
        speeds = [round(row[f"{method}_speed_ratio"], 2) for row in outlook["rows"]]
        assert speeds[count] >= 0.98 > speeds[count + 1]
    verdict = " ".join(render_capacity(document).split("\n\n")[1].split())
    assert verdict.startswith(
        "3 more nodes fit at 98% speed, both with the best fixed limits and with a peak of 87.5 kW"
    )
    command = "esnode power budget set RACK 70000W"
    assert f"`{command} --breaker AMPS --volts V --phases N --peak breaker`" in verdict
    assert outlook["recommendation"]["command"] == f"{command} --peak 87500W"


def test_plan_for_a_recording_without_node_power_asks_for_a_meter(tmp_path):
    outlook = estimate_of(tmp_path, eight_servers(6), "--budget=60kW", "--add=0")["outlook"]

    (unmetered,) = outlook["alternatives"]
    assert unmetered["case"] == "unmetered"
    assert unmetered["peak_speed_ratio"] < outlook["rows"][0]["peak_speed_ratio"]
    assert "configure the rack's PDU" in outlook["recommendation"]["steps"][1]


def test_fully_busy_rack_gets_no_recommendation(tmp_path):
    assert "would not beat tuned caps" in run_on(tmp_path, eight_servers(8), "--budget=70kW")


def test_folders_are_ranked_as_racks(tmp_path):
    files = {
        f"{rack}/all.csv": log(lambda _, w=watts: w)["log.csv"]
        for rack, watts in (("r01", 90), ("r02", 680))
    }

    text = run_on(tmp_path, files, "--by=folder", "--budget=3.7kW", f"--html={tmp_path}/all.html")

    assert [line[:3] for line in text.splitlines() if line.startswith("r0")] == ["r02", "r01"]
    assert "Begin with r02" in (tmp_path / "all.html").read_text()
    assert "! The record spans only" in text


@pytest.mark.parametrize(("end", "count"), [("01T00:01:00Z", 1), ("01T23:55:00Z", 0)])
def test_only_a_record_below_a_day_gets_a_warning(end, count):
    assert len(list(short_record_warning("2026-03-01T00:00:00Z", f"2026-03-{end}"))) == count


def test_node_with_an_empty_log_is_named(tmp_path):
    files = History(1).per_node(*SMI) | {"gpu-09.csv": SMI[0].encode()}
    assert "Full load assumed for gpu-09: no usable reading." in run_on(tmp_path, files)


def test_nodes_in_an_unknown_column_are_not_merged_silently(tmp_path):
    files = {"all.csv": History(1).long("time,box,gpu,power", "{s},{n},{g},{w}")}

    assert "pass --columns node=NAME" in run_on(tmp_path, files)
    assert estimate_of(tmp_path, files, "--columns=node=box")["warnings"] == []


def test_long_track_doubles_its_step_and_keeps_its_means():
    track = Track()
    for step in range(0, 3 * STEPS_MAX, 64):
        track.add(15_000 * step, 100)
        track.add(15_000 * (step + 1), 300)

    assert track.step_ms == 60_000
    assert [mean for _, mean in track.means(60_000)] == [200] * (3 * STEPS_MAX // 64)


@pytest.mark.parametrize("busy_watts", [340, 680])
def test_steps_lead_from_installation_through_shadow_mode(tmp_path, busy_watts):
    document = estimate_of(tmp_path, log(lambda _: busy_watts), "--budget=3.7kW")

    install, *_, budget, observe, enforce = document["outlook"]["recommendation"]["steps"]

    assert "shadow mode" in install
    assert "power budget set" in budget
    assert "esnode report" in observe
    assert '"enforce"' in enforce
    assert "unmet condition" in enforce


def test_long_table_has_the_last_node_count_that_fits(tmp_path):
    document = estimate_of(tmp_path, log(lambda _: 680), "--budget=40kW", "--add=32")

    fitting = [row for row in document["outlook"]["rows"] if not row["missing_watts"]]

    assert fitting[-1]["added_nodes"] == document["added_nodes_max"]
