"""nvitop and esnode show the same machine through the stand-in NVML library.

This checks the library against an independent reader. nvitop must be on PATH, with its own NVML
binding; the test is skipped otherwise.
"""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.hardware.nvml_agents import agent_over, wait_for_ups

pytestmark = pytest.mark.peers

NVITOP = shutil.which("nvitop")


@pytest.mark.skipif(NVITOP is None, reason="nvitop is not installed: pip install nvitop")
def test_nvitop_and_agent_show_the_same_gpus_processes_and_instances(tmp_path: Path) -> None:
    library = NvmlLibrary(tmp_path)
    library.change(
        {
            "power_usage": 412_000,
            "field.185": 412_000,
            "utilization_gpu": 87,
            "memory_used": 40 << 30,
            "compute_process.0": f"{os.getpid()} {40 << 30}",
        },
        gpu=1,
    )
    library.switch_mig_on(0, 3, 1)

    done = subprocess.run(
        [str(NVITOP), "--once", "--ascii"],
        env={**os.environ, **library.environment, "COLUMNS": "100", "TERM": "xterm"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )

    assert done.returncode == 0, done.stderr
    assert done.stderr == ""
    assert "Driver Version: 590.48.01" in done.stdout
    assert "412W / 700W" in done.stdout
    assert "87%" in done.stdout
    assert "3g.40gb" in done.stdout
    assert f" {os.getpid()} C " in done.stdout

    with agent_over(library, tmp_path, "--metrics-per-process=true") as agent:
        wait_for_ups(agent, True, True)
        assert 412 in agent.samples("esnode_gpu_power_watts").values()
        assert 0.87 in agent.samples("esnode_gpu_utilization_ratio").values()
        (process,) = agent.samples("esnode_gpu_process_memory_used_bytes").items()
        assert (f'pid="{os.getpid()}"' in process[0], process[1]) == (True, 40 << 30)
