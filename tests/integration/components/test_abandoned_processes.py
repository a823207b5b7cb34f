"""A job's record and log name the processes that the agent stopped when its command exited."""

import sys

import pytest

from esnode.jobs.model.outcome import attempt_end_record
from esnode.jobs.model.records import Result
from esnode.jobs.process.runner import end_of
from tests.support.harness.jobs.job_processes import bench

AWAIT_EXEC = 'until [ "$(cat /proc/$!/comm)" = sleep ]; do :; done'
POPEN = "import subprocess; [subprocess.Popen(['sleep', '600']) for _ in range(2)]"
POOL = """
import multiprocessing
with multiprocessing.get_context({!r}).Pool(1) as pool:
    print(pool.map(abs, [1]))
"""
TWO = "the agent stopped 2 processes that were still running: sleep (2)"
ONE = "the agent stopped 1 process that was still running: sleep"


@pytest.mark.parametrize("groups", ["any", "none"])
@pytest.mark.parametrize(
    ("command", "named"),
    [
        pytest.param(
            ["bash", "-c", f"for n in 1 2; do sleep 600 & {AWAIT_EXEC}; done"], TWO, id="shell"
        ),
        pytest.param([sys.executable, "-c", POPEN], TWO, id="python"),
        pytest.param(["bash", "-c", f"setsid sleep 600 & {AWAIT_EXEC}"], ONE, id="detached"),
        pytest.param(["bash", "-c", f"trap '' TERM; sleep 600 & {AWAIT_EXEC}"], ONE, id="killed"),
        pytest.param(["bash", "-c", "sleep 0.1 & wait; echo done"], "", id="waits"),
        pytest.param(["bash", "-c", f"sleep 600 & {AWAIT_EXEC}; kill $!; echo"], "", id="kills"),
        pytest.param(
            ["bash", "-c", "exec > >(exec tee log); echo a; until [ -s log ]; do :; done"],
            "",
            id="log filter",
        ),
        pytest.param([sys.executable, "-c", POOL.format("spawn")], "", id="resource tracker"),
        pytest.param([sys.executable, "-c", POOL.format(None)], "", id="fork server"),
    ],
)
def test_job_succeeds_and_names_what_was_stopped(tmp_path, groups, command, named):
    with bench(tmp_path / "jobs", groups) as jobs:
        job = jobs.start(*command, stop={"grace": "2s"})
        end = end_of(jobs.wait_for_end(job), job)
        lines = [line for line in jobs.output(job).splitlines() if line.startswith("esnode:")]

    record = attempt_end_record(job, end, now_unix_seconds=0.0)
    assert record.result is Result.SUCCEEDED
    assert record.reason == "; ".join(filter(None, ["ended with code 0", named]))
    assert [named in line for line in lines] == [True] * bool(named)


def test_processes_of_a_stopped_job_are_not_named(tmp_path):
    with bench(tmp_path / "jobs") as jobs:
        job = jobs.bash("sleep 600 & echo started; wait")
        jobs.wait_for_output(job, "started")

        jobs.adapter.stop(job)

        assert jobs.wait_for_end(job).abandoned == ""
