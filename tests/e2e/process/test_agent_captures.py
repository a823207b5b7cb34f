"""The agent's GPU metrics match the nvidia-smi output that was recorded on real machines."""

from pathlib import Path

import pytest

from tests.conftest import SHARED_FIXTURES
from tests.support.fakes.nvml_library.captures import (
    MIB,
    expected_series,
    install_capture,
    number_in,
    read_rows,
)
from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import AgentProcess
from tests.support.harness.hardware.nvml_agents import agent_over, wait_for_ups

pytestmark = pytest.mark.process

OWN = Path(__file__).parents[2] / "support/fakes/nvml_library" / "capture.txt"
RECORDED = ("nvidia-h100-80gb-hbm3__590.48.01.txt", "nvidia-h100-mig__590.48.01.txt")


@pytest.mark.parametrize("moment", ["idle", "load"])
@pytest.mark.parametrize("name", ["", *RECORDED], ids=["own", "h100", "h100-mig"])
def test_served_values_match_recorded_nvidia_smi_output(
    name: str, moment: str, tmp_path: Path
) -> None:
    path = SHARED_FIXTURES / "gpu" / name if name else OWN
    if not path.is_file():
        pytest.skip(f"no {name}: the recorded GPUs are not beside this checkout")
    capture = path.read_text()
    library = NvmlLibrary(tmp_path)
    rows = install_capture(library, capture, moment)

    with agent_over(library, tmp_path, "--metrics-per-process=true") as agent:
        wait_for_ups(agent, *[True] * len(rows))
        for row in rows:
            compare(agent, row)
        processes = read_rows(capture, f"{moment} :: query-compute-apps")
        served = agent.samples("esnode_gpu_process_memory_used_bytes")
        assert sorted(served.values()) == sorted(
            (number_in(one["used_gpu_memory"]) or 0) * MIB for one in processes
        )


def compare(agent: AgentProcess, row: dict[str, str]) -> None:
    page = agent.get("/metrics").text
    reported = 0
    for family, label, expected in expected_series(row):
        found = [
            float(line.rpartition(" ")[2])
            for line in page.splitlines()
            if line.startswith(f"{family}{{") and row["uuid"] in line and label in line
        ]
        assert found == ([] if expected is None else [pytest.approx(expected)]), (family, label)
        reported += expected is not None
    assert reported > 20
