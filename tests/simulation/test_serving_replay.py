"""Tests the simulation of inference servers under a power budget (`replay serving`).

The tests cover its model of a server, its input files, and its results on generated requests.
"""

import json
import random
import subprocess
import sys

import pytest

from esnode.drivers.simulated.demand_traces import read_demand_trace, write_demand_trace
from simulations import replay
from simulations.replay import serving
from simulations.replay.serving_plant import STEPS
from simulations.replay.serving_rack import LAYOUT
from simulations.replay.serving_scenarios import SCENARIOS, make_plant, read_recordings
from tests.support.builders.demand_traces import SHARED

HEADER = "seconds,prompt_tokens,output_tokens\n"
REFERENCE = SHARED / "bench" / "serving_model.py"


@pytest.fixture
def inputs(tmp_path):
    """Write the simulation's input: steady chat requests, code requests in 15 s bursts, and steady
    training.
    """
    rng = random.Random(1)
    for name, rate, prompt, output in (("chat", 5, 1100, 200), ("code", 20, 2000, 30)):
        times = sorted(rng.uniform(0, 300) for _ in range(300 * rate))
        times = [at for at in times if name == "chat" or at % 70 > 55] + [300]
        rows = (
            f"{at:.2f},{rng.randrange(2 * prompt) + 1},{rng.randrange(2 * output) + 1}\n"
            for at in times
        )
        (tmp_path / f"{name}.csv").write_text(HEADER + "".join(rows))
    write_demand_trace(tmp_path / "training.csv", LAYOUT, [[670] * 32] * STEPS)
    return tmp_path


def arguments(folder, scenario, *more):
    files = f"--arrivals={folder}", f"--training={folder / 'training.csv'}"
    return ["serving", scenario, *files, "--budget=25kW", *more]


def result_of(capsys, *words):
    assert replay.main([*words, "--json"]) == 0
    return json.loads(capsys.readouterr().out)


@pytest.mark.slow
@pytest.mark.parametrize("peak", [(), ("--peak=31250", "--meter=realistic")])
def test_servers_stay_near_static_caps_and_training_gains_under_a_peak(inputs, capsys, peak):
    out = inputs / "out.csv"

    result = result_of(capsys, *arguments(inputs, "beside-training", f"--limits={out}", *peak))

    base = "tuned_static" if peak else "static"
    assert result["schema"] == "esnode.replay_serving/1"
    assert result["goodput_percent"] >= result[f"{base}_goodput_percent"] - 0.5
    assert result["ttft_p99_seconds"] <= 1.1 * result[f"{base}_ttft_p99_seconds"]
    assert result["training_percent"] >= result[f"{base}_training_percent"] + (4 if peak else -0.5)
    assert result["highest_limits_watts"] <= result["allowed_limits_watts"]
    assert result["highest_minute_ratio"] <= 1
    recordings = read_recordings("beside-training", inputs, inputs / "training.csv")
    again = make_plant("beside-training", recordings, 1).play(read_demand_trace(out).rows)
    assert serving.scores([again]).items() <= result.items()


@pytest.mark.slow
def test_prefill_nodes_get_the_power_that_decode_does_not_need(inputs, capsys):
    result = result_of(capsys, *arguments(inputs, "disaggregated", "--budget=21400"))

    assert result["goodput_percent"] >= result["static_goodput_percent"]
    assert result["ttft_p99_seconds"] < 0.8 * result["static_ttft_p99_seconds"]


@pytest.mark.skipif(not REFERENCE.exists(), reason="needs the reference model and its recordings")
@pytest.mark.slow
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_plant_scores_limits_as_the_reference_model_does(tmp_path, scenario):
    rng, fixtures = random.Random(1), SHARED / "fixtures"
    steps = [[rng.randrange(280, 700) for _ in range(32)] for _ in range(STEPS // 20)]
    limits = [row for row in steps for _ in range(20)]
    write_demand_trace(tmp_path / "limits.csv", LAYOUT, limits)
    command = [sys.executable, REFERENCE, scenario, "25000", "--seed=2", "--limits=limits.csv"]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, check=True).stdout
    expected = json.loads(output.splitlines()[-1])
    recordings = read_recordings(
        scenario, fixtures / "serving", fixtures / "demand/training.csv.gz"
    )

    plant = make_plant(scenario, recordings, 2).play(limits)

    scores = {key.removesuffix("_seconds"): one for key, one in serving.scores([plant]).items()}
    scores["highest_minute_watts"] = serving.highest_minute_watts(plant)
    lowest = min(service["goodput_percent"] for service in expected["services"])
    assert scores.pop("lowest_service_goodput_percent") == lowest
    assert scores == {key: expected.get(key) for key in scores}


@pytest.mark.parametrize(
    ("chat", "more", "message"),
    [
        (None, (), "chat.csv.gz: No such file"),
        ("seconds,prompt\n1,2\n", (), "chat.csv: line 1: the header needs one column named"),
        (HEADER + "0,-5,1\n", (), "chat.csv: line 2:"),
        (HEADER + "300,5,1\n1,5,1\n", (), "chat.csv: must be sorted by seconds"),
        (HEADER + "0,5,1\n10,5,1\n", (), "chat.csv: must last at least 280 s"),
        (HEADER + "0,5,1\n280,5,1\n", (), "no request of"),
        (HEADER + "0,5,1\n280,5,1\n", ("--limits=code.csv",), "--limits would overwrite"),
        (HEADER + "100,5,1\n280,5,1\n", ("--budget=9kW",), "need a --budget of at least"),
    ],
)
def test_bad_input_gets_one_error(tmp_path, monkeypatch, capsys, chat, more, message):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "code.csv").write_text(HEADER + "280,5,1\n")
    if chat:
        (tmp_path / "chat.csv").write_text(chat)

    assert replay.main(arguments(tmp_path, "disaggregated", *more)) == 2

    (line,) = capsys.readouterr().err.splitlines()
    assert message in line
