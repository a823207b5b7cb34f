"""A container that runs out of memory is reported as a plain job is, on a real engine."""

import contextlib
import os
import tempfile
from pathlib import Path

import pytest

from esnode.jobs.model.outcome import attempt_end_record
from esnode.jobs.process.runner import end_of
from tests.support.harness.jobs.job_processes import MACHINE_GROUPS, bench
from tests.support.harness.third_party.container_engine import IMAGE, container_engine

pytestmark = [pytest.mark.process, pytest.mark.slow]
PARENT = f"esnode-test-{os.getpid()}"
GREEDY = "sleep 1; tail /dev/zero"


@pytest.fixture(scope="module")
def engine():
    if not (MACHINE_GROUPS / "memory").is_dir():
        pytest.skip("needs the memory controller of cgroup v1")
    with (
        tempfile.TemporaryDirectory() as folder,
        container_engine(Path(folder), has_cgroups=True) as engine,
    ):
        yield engine
    for parent in MACHINE_GROUPS.glob(f"*/{PARENT}"):
        for path, _, _ in os.walk(parent, topdown=False):
            with contextlib.suppress(OSError):
                os.rmdir(path)


@pytest.mark.parametrize("client", ["docker", "podman"])
@pytest.mark.parametrize(
    ("script", "result", "reason"),
    [
        pytest.param(f"{GREEDY}; exit 0", "failed", "code 0; out of memory", id="worker"),
        pytest.param("sleep 1; exec tail /dev/zero", "failed", "137: out of memory", id="main"),
        pytest.param("sleep 1; echo done", "succeeded", "ended with code 0", id="no kill"),
    ],
)
def test_kill_in_a_container_fails_its_job(tmp_path, engine, client, script, result, reason):
    options = ("--network=none", f"--cgroup-parent=/{PARENT}")
    with bench(tmp_path / "jobs") as jobs:
        job = jobs.start(
            *(client, "run", *options, IMAGE, "sh", "-c", script),
            environment=engine.variables,
            memory="64MiB",
        )
        end = end_of(jobs.wait_for_end(job, seconds=120), job)
        output = jobs.output(job)

    record = attempt_end_record(job, end, now_unix_seconds=0.0)
    assert (record.result, reason in record.reason) == (result, True), (record.reason, output)
    assert ("esnode: out of memory" in output) == (result == "failed")
    limits = "--format={{.HostConfig.Memory}} {{.HostConfig.MemorySwap}}"
    assert engine.docker("inspect", limits, f"esnode-{job.id}").split() == [str(64 * 2**20)] * 2
