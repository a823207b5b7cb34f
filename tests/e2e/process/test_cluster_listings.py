"""`esnode nodes`, `gpus`, `jobs` and `logs`, in a cluster and on a standalone node."""

import json
import signal
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
from pynvml import NVML_ERROR_DRIVER_NOT_LOADED

from tests.support.fakes.nvml_library.library import NvmlLibrary
from tests.support.harness.agent.agents import run_esnode, running_agent, started_agent, wait_until
from tests.support.harness.hardware.nvml_agents import agent_over
from tests.support.harness.jobs.job_agents import end_all, jobs, submit, wait_for
from tests.support.harness.jobs.migration_racks import MovingRack

pytestmark = pytest.mark.process
ONE, TWO, THREE = "gpu-01", "gpu-02", "gpu-03"


@pytest.mark.slow
def test_listings_cover_the_cluster_and_name_silent_nodes(tmp_path: Path) -> None:
    with ExitStack() as stack:
        rack = MovingRack(tmp_path, stack)
        rack.form()
        job = rack.submit(TWO, "placement: {pinned: true}\n")
        rack.wait_for(job, TWO)

        def gpus() -> list[dict[str, object]]:
            return list(rack.agents[ONE].get("/v1/cluster/gpus").json()["gpus"])

        wait_until(lambda: any(gpu["jobs"] for gpu in gpus()), seconds=30, why="a GPU has a job")
        assert {gpu["node_name"] for gpu in gpus()} == {ONE, TWO, THREE}
        assert [(gpu["node_name"], gpu["jobs"]) for gpu in gpus() if gpu["jobs"]] == [
            (TWO, ["counter"])
        ]
        (row,) = json.loads(rack.run("jobs", "--json"))["jobs"]
        assert (row["node_name"], row["speed_ratio"]) == (TWO, 1.0)
        assert row["power_watts"] > 0
        assert THREE in rack.run("nodes")
        screen = rack.run("jobs") + rack.run("gpus")
        assert screen.count("counter") == 2

        rack.agents[THREE].end(signal.SIGKILL)
        wait_until(lambda: len({gpu["node_name"] for gpu in gpus()}) == 2, seconds=30, why="gone")
        done = run_esnode(tmp_path, "--state-dir", str(rack.state_dir(ONE)), "gpus")
        assert done.returncode == 1
        assert f"GPUs of {THREE} are not listed" in done.stderr


def test_listings_work_without_a_cluster(tmp_path: Path) -> None:
    with ExitStack() as stack:
        agent = stack.enter_context(running_agent(tmp_path, "--hardware", "simulated:h100x2"))
        stack.callback(end_all, agent.state_dir)
        wait_for(agent, submit(agent, "echo hello; sleep 600", "devices: {gpu: 1}"), "running")

        def run(*words: str) -> str:
            done = run_esnode(tmp_path, "--state-dir", str(agent.state_dir), *words)
            summary = "GPUs: 1 free, 1 in use" if words[0] == "gpus" else ""
            assert (done.returncode, done.stderr.partition(" (")[0]) == (0, summary)
            return done.stdout

        assert run("nodes").splitlines()[1].split()[1:3] == ["standalone", "2"]
        assert "WATTS  SPEED" in run("jobs")
        assert run("gpus", "--filter", "job=work").count("H100") == 1
        wait_until(lambda: "hello" in run("logs", "work"), seconds=30, why="the job's output")
        assert run("job", "logs", "work", "--bytes", "3") == "lo\n"
        local = run("jobs", "--local", "--me")
        assert "REASON" in local
        assert "TOK/J" in local
        assert "job work started" in run("cluster", "events", "--since", "yesterday")


def test_starting_driver_is_not_listed_as_no_gpus(tmp_path: Path) -> None:
    library = NvmlLibrary(tmp_path, gpu_count=2)
    library.change({"hang.nvmlInit_v2": 1})
    with running_agent(tmp_path, **library.environment) as agent:
        run = partial(run_esnode, tmp_path, "--state-dir", str(agent.state_dir))
        assert json.loads(agent.get("/v1/cluster/gpus").text)["unreachable"]
        listed = run("gpus")
        assert listed.returncode == 1
        assert "is still starting" in listed.stderr
        assert run("nodes").stdout.splitlines()[1].split()[2] == "-"
        (name,) = json.loads(run("gpus", "--json").stdout)["unreachable"]
        for words in (("gpus",), ("gpus", name)):
            assert run(*words).stdout.splitlines()[-1] == "no GPUs listed"
        submitted = run("job", "submit", "--gpus", "3", "--", "true")
        assert "not counting GPUs that do not answer" in submitted.stderr

        library.change({"hang.nvmlInit_v2": None})

        wait_until(lambda: run("gpus").stdout.count("H100") == 2, seconds=60, why="it has started")
        assert run("nodes").stdout.splitlines()[1].split()[2] == "2"


def test_failed_driver_is_not_listed_as_no_gpus(tmp_path: Path) -> None:
    library = NvmlLibrary(tmp_path, gpu_count=2)
    library.fail("nvmlInit_v2", NVML_ERROR_DRIVER_NOT_LOADED)
    with agent_over(library, tmp_path) as agent:
        run = partial(run_esnode, tmp_path, "--state-dir", str(agent.state_dir), "gpus")
        wait_until(lambda: run().returncode == 1, seconds=30, why="the failure is reported")
        assert "are not listed: its GPU driver does not work" in run().stderr
        assert json.loads(run("--json").stdout)["unidentified"] == {}

        library.fail("nvmlInit_v2", None)

        wait_until(lambda: run().returncode == 0, seconds=60, why="the driver works")
        assert len(json.loads(run("--json").stdout)["gpus"]) == 2


@pytest.mark.slow
def test_lost_gpu_is_named_before_and_after_an_agent_restart(tmp_path: Path) -> None:
    hardware = "--hardware", "simulated:h100x2"
    with ExitStack() as stack:
        with running_agent(tmp_path, *hardware) as agent:
            stack.callback(end_all, agent.state_dir)
            run = partial(run_esnode, tmp_path, "--state-dir", str(agent.state_dir))
            job = submit(agent, "sleep 600", "devices: {gpu: 2}")
            wait_for(agent, job, "running")

            assert run("simulated", "fault", "1", "lost").returncode == 0

            # The Xid can arrive before the failed read, and the GPU is then only faulty at first.
            wait_until(
                lambda: "does not answer" in (jobs(agent)[job]["trouble"] or ""),
                seconds=30,
                why="the job's trouble",
            )
            for words in (("jobs", "--wide"), ("job", "show", job), ("why", job)):
                assert "GPU 1 does not answer" in run(*words).stdout
            listing = json.loads(run("gpus", "--json").stdout)
            assert (listing["gpus"][1]["state"], listing["unidentified"]) == ("down", {})
            uuid = listing["gpus"][1]["uuid"]

        with started_agent(tmp_path, *hardware):
            wait_until(
                lambda: f"{uuid} does not answer" in run("jobs", "--wide").stdout,
                seconds=60,
                why="the job's trouble after the restart",
            )
            done = run("gpus")
            assert (done.returncode, done.stdout.count("H100")) == (1, 1)
            assert "1 GPU of " in done.stderr
            submitted = run("job", "submit", "--gpus=2", "--", "true")
            assert "no node can run the job now" in submitted.stderr
