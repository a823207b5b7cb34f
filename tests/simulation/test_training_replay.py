"""Simulates multi-GPU training jobs under the agents' power control.

The jobs are generated, and differ from those with which the power control was tuned.
"""

import json
import random
import subprocess
import sys

import msgspec
import pytest

from esnode.base.inputs.errors import BadDocument
from esnode.drivers.simulated.sensors import REALISTIC
from simulations import replay
from simulations.replay.training import evaluate
from simulations.replay.training.case import read_case
from tests.support.builders.training_cases import NODE_BUDGET_WATTS, training_case, training_job
from tests.support.harness.agent.agents import REPOSITORY

BUDGET_WATTS = 2 * NODE_BUDGET_WATTS
CASES = {
    "uneven batches": training_case(training_job("a", 0, 1, group_gpus=1, jitter=0.12)),
    "long steps": training_case(training_job("a", 0, 1, compute_seconds=7, exchange_seconds=2.5)),
    "checkpoints": training_case(
        training_job("a", 0, checkpoint_every=22, checkpoint_seconds=18), training_job("b", 1)
    ),
}


def lowest_gain_points(case, peak_watts=None, **options):
    result, _ = evaluate(case, BUDGET_WATTS, peak_watts, sensors=REALISTIC, steps=1300, **options)
    assert result["highest_limits_watts"] <= result["allowed_limits_watts"]
    assert result["highest_minute_ratio"] <= 1
    static = result["tuned_static_jobs_percent" if peak_watts else "static_jobs_percent"]
    return min(speed - static[job] for job, speed in result["jobs_percent"].items())


@pytest.mark.parametrize("name", CASES)
@pytest.mark.parametrize("peak_watts", [None, 15_600])
def test_undeclared_training_keeps_up_with_static_caps(name, peak_watts):
    assert lowest_gain_points(CASES[name], peak_watts, has_gangs=False) > -1


@pytest.mark.parametrize(("node_work", "spread_ratio"), [((1, 1), 0.05), ((0.85, 1), 0.0)])
def test_gang_with_uneven_gpus_or_stages_outruns_static_caps(node_work, spread_ratio):
    case = training_case(training_job("a", 0, 1, node_work=node_work), spread_ratio=spread_ratio)

    assert lowest_gain_points(case) > 2.5


def document_of(case):
    document = msgspec.json.decode(msgspec.json.encode(case))
    jobs = [{key: one for key, one in job.items() if one is not None} for job in document["jobs"]]
    return document | {"jobs": jobs}


def test_command_agrees_with_the_independent_model(tmp_path, capsys):
    model = REPOSITORY.parent / "shared/bench/training_model.py"
    if not model.exists():
        pytest.skip("the independent model is not beside this checkout")
    case, limits = tmp_path / "case.json", tmp_path / "limits.csv"
    case.write_text(json.dumps(document_of(CASES["checkpoints"])))

    words = ["training", str(case), "--budget=12kW", f"--limits={limits}", "--json"]
    assert replay.main(words) == 0

    ours = json.loads(capsys.readouterr().out)
    theirs = json.loads(subprocess.check_output([sys.executable, model, case, "12000", limits]))
    for prefix, name in (("", "limits"), ("static_", "static"), ("tuned_static_", "tuned_static")):
        for key in ("jobs_percent", "work_percent"):
            assert ours[prefix + key] == pytest.approx(theirs[name][key])


def test_damaged_case_is_read_or_refused_in_one_line(tmp_path):
    rng, file, errors = random.Random(1), tmp_path / "case.json", []
    for _ in range(200):
        document = document_of(CASES["checkpoints"])
        part = rng.choice([document, *document["jobs"]])
        values = [None, -1, 0, 1e999, "b", "\x1b\n", [], [1], [9], [[1, 1]], {}, True]
        part[rng.choice([*part, "node_work", "\x1b"])] = rng.choice(values)
        file.write_text(json.dumps(document))
        try:
            assert read_case(file).nodes == 2
        except BadDocument as error:
            errors.append(str(error))

    assert len(errors) > 150
    assert all(error.isprintable() for error in errors)
