"""A real agent on a Vera Rubin tray, with the values of a report that NVIDIA has published.

Source: `qx-vrnvl72.xml` in https://github.com/NVIDIA/k8s-test-infra, at a43e193a. The GPUs idle at
twice their lowest limit, and all set the flag for unrepairable memory.
"""

import pytest

from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import eventually, run_esnode, running_agent

pytestmark = pytest.mark.process

IDLE_WATTS = (394, 401, 408, 414)
RESERVE_WATTS = 1400
FLAGS = ("--cluster-bind=127.0.0.1:0", "--enable-ipmi=false", f"--power-rest-watts={RESERVE_WATTS}")


def test_tray_gets_a_floor_above_its_idle_draw_and_runs_a_job(tmp_path):
    library = NvmlLibrary(tmp_path, gpu_count=4)
    limits = ("power_limit", "enforced_power_limit", "power_limit_default", "power_limit_max")
    library.change({f"gpu.{name}": 2_300_000 for name in limits})
    library.change({"gpu.name": "NVIDIA Graphics Device", "gpu.unrepairable_memory": 1})
    for gpu, watts in enumerate(IDLE_WATTS):
        library.set_load(gpu, watts, is_throttled=False, megahertz=120)

    def run(command, code=0):
        state = str(tmp_path / "agent-state")
        done = run_esnode(tmp_path, *command.split(), ESNODE_STATE_DIR=state, timeout_seconds=90)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    with running_agent(tmp_path, *FLAGS, "--scrape-interval=1s", **library.environment) as agent:
        run("cluster init lab --name n1")

        def check_floor():
            parts = agent.get("/v1/power").json()["cap"].get("floor_parts", {})
            assert parts.get("floor_watts", 0) >= RESERVE_WATTS + sum(IDLE_WATTS)

        eventually(check_floor)
        assert "floor" in run("power budget set r01 2700W --yes", code=1)
        run("power budget set r01 3800W --yes")
        run("power gate --timeout 60s")
        run("job submit --gpus 4 --wait -- true")
        eventually(lambda: run("power status"))
