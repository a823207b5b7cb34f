"""Tests the anomaly detector and the GPU failure risk score on data from real hardware."""

import json

import pytest

from simulations.__main__ import main
from tests.conftest import SHARED_FIXTURES


def replay(capsys, name, path):
    if not path.exists():
        pytest.skip(f"{path.name} is not beside this checkout")
    assert main(["replay", name, str(path), "--json"]) == 0
    return json.loads(capsys.readouterr().out)


def test_a_real_power_sweep_has_incidents_only_at_its_cuts(capsys):
    result = replay(capsys, "telemetry", SHARED_FIXTURES / "traces/vllm-telemetry.csv.gz")
    assert result["incidents_at_steady_limit"] == 0
    assert list(result["causes"]) == ["PowerThrottling"]


def test_the_score_beats_the_base_rate_of_a_real_fleet(capsys):
    result = replay(capsys, "node-faults", SHARED_FIXTURES / "traces/node-faults.csv.gz")
    assert min(result["precision"], result["recall"]) >= 0.1
    assert result["flagged_ratio"] <= 0.03


@pytest.mark.parametrize(("value", "incidents"), [("30", 1), ("", 0), ("NaN", 0), ("[N/A]", 0)])
def test_an_empty_cell_is_no_dip(capsys, tmp_path, value, incidents):
    rows = (f"{at},{95 if at < 100 else value}" for at in range(200))
    (tmp_path / "trace.csv").write_text("\n".join(["unix_seconds,utilization_percent", *rows]))
    assert replay(capsys, "telemetry", tmp_path / "trace.csv")["incidents"] == incidents
