"""Scenarios that check which jobs `esnode job wait` waits for, and what it reports.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network.
"""

import json
import os
import sys

import pytest
import trio

from esnode.agent.api.control_socket import NAME as SOCKET_NAME
from esnode.base.clock import monotonic_seconds
from esnode.client import socket_endpoint
from esnode.sdk import Agent, InvalidRequest, Operator, TimedOut
from esnode.sdk.jobs.wait_selection import select_for_wait
from esnode.sdk.jobs.waiting import JobWatch, ended_jobs
from simulations.life import operations
from simulations.life.cluster import Cluster
from tests.simulation.entry_point import named, run_and_exit

THREE_NODES = 1013


class Lab:
    def __init__(self, folder):
        self.life = Cluster(THREE_NODES, folder, lambda line: print(line, file=sys.__stdout__))
        self.life.form()
        self.life.loop.sleep(3)
        self._count = 0
        self._labels = {}

    def run(self, node, command):
        return self.life.run(self.life.servers[node], command)

    def submit(self, node, name, options="--preemptible", seconds=3):
        self._count += 1
        command = f"job submit --name {name} {options} --json -- true run{self._count}"
        job_id = self.run(node, command).document["id"]
        self._labels[job_id] = f"run{self._count}"
        self.life.loop.sleep(seconds)
        return job_id

    def _end(self, job_id, is_failure):
        server, process = self.life.process(self._labels[job_id])
        (server.hardware.fail if is_failure else server.hardware.finish)(process)

    def fail_label(self, label):
        server, process = self.life.process(label)
        server.hardware.fail(process)

    def end(self, job_id, *, is_failure=False):
        self._end(job_id, is_failure)
        self.life.loop.sleep(3)

    def later(self, seconds, action):
        async def act():
            await trio.sleep(seconds)
            action()

        self.life.loop.start(act)

    def end_later(self, seconds, job_id, *, is_failure=False):
        self.later(seconds, lambda: self._end(job_id, is_failure))

    def operator(self, node):
        return Operator(Agent(socket_endpoint(self.life.servers[node].folder / SOCKET_NAME)))


def corrected_job(lab):
    """A failure no longer counts once a later job has its name. Its ID still selects it."""
    failed = lab.submit("n2", "train")
    lab.end(failed, is_failure=True)
    corrected = lab.submit("n1", "train")
    lab.end(corrected)

    for selection in ("train", "tr*", "--me"):
        done = lab.run("n1", f"job wait {selection}")
        assert done.exit_code == 0
        assert done.stdout == f"train ({corrected}): succeeded, ended with code 0\n"
        assert f"train ({failed}) is left out: it was submitted again as {corrected}" in done.output
        assert f"note: train ({corrected}) ended at 2027-" in done.output
    assert lab.run("n1", f"job wait {failed}").exit_code == 1
    assert lab.run("n1", f"job wait {failed[-8:]}").exit_code == 1
    assert failed not in lab.run("n1", f"job wait {corrected}").output
    assert lab.run("n1", "job wait absent").exit_code == 1
    assert lab.run("n1", "job wait absent*").exit_code == 1


def failure_before_the_wait(lab):
    """One of two runs fails before the wait starts. A cancelled run counts only by its name."""
    failed, other = lab.submit("n2", "fold"), lab.submit("n1", "fold")
    lab.end(failed, is_failure=True)
    lab.end_later(5, other)
    for selection in ("--me", "fold", "fo*"):
        done = lab.run("n1", f"job wait {selection}")
        assert (done.exit_code, f"fold ({failed}): failed" in done.stdout) == (1, True)

    lab.run("n1", f"job cancel {lab.submit('n1', 'trial-1')}")
    assert lab.run("n1", "job wait trial*").exit_code == 1
    lab.end(lab.submit("n1", "trial-2"))
    assert lab.run("n1", "job wait trial*").exit_code == 0
    assert lab.run("n1", "job wait trial-1").exit_code == 1


def default_names(lab):
    """Two commands of one program have one name by default, but do not correct each other."""
    lab.run("n1", "job submit -- true first")
    lab.life.loop.sleep(3)
    lab.fail_label("first")
    lab.life.loop.sleep(10)
    lab.end(lab.submit("n1", "true"))

    assert lab.run("n1", "job wait --me").exit_code == 1


def earlier_sweep(lab):
    """Waiting for a name pattern also matches the jobs of an earlier sweep, and a note says when
    they ended.
    """
    earlier = lab.submit("n2", "sweep-0.1")
    lab.end(earlier, is_failure=True)
    lab.end_later(5, lab.submit("n1", "sweep-0.2"))

    done = lab.run("n1", "job wait sweep*")

    assert done.exit_code == 1
    assert f"note: sweep-0.1 ({earlier}) ended at 2027-" in done.output


def library_and_changes(lab):
    """Two jobs on different nodes have the same name.

    Waiting for that name through the Python library waits for both. A command that changes a job
    picks the one on the local node.
    """
    remote, local = lab.submit("n2", "fold"), lab.submit("n1", "fold")
    preview = lab.run("n1", "job time 1h fold --dry-run").stdout
    assert (local in preview, remote in preview) == (True, False)
    assert lab.run("n1", "job time 1h fold").exit_code == 0
    assert lab.run("n1", "job time +1h fold fold").stdout.startswith("1 job extended")
    lab.end_later(5, local)
    lab.end_later(20, remote, is_failure=True)

    job = lab.operator("n1").wait_for_job("fold", timeout_seconds=60)

    assert (job["id"], job["result"]) == (remote, "failed")


def many_of_one_name(lab):
    """`job wait` waits for all jobs of a name, although a search returns at most 50
    from each node.
    """
    first = lab.submit("n2", "many", "--node n2 --gpus 1")
    for _ in range(52):
        lab.submit("n2", "many", "--node n2 --gpus 1", seconds=0.1)

    jobs = select_for_wait(lab.operator("n1")._session, ["many"]).jobs

    assert (len(jobs), jobs[0].id) == (53, first)


def job_on_a_silent_node(lab):
    """The exit code is 3 if a selected job's node is down when the wait starts."""
    away = lab.submit("n2", "sweep-1")
    lab.end_later(60, lab.submit("n1", "other"))
    operations.down(lab.life, "n2", "kill")
    lab.life.loop.sleep(20)

    for selection in ("sweep-1", "sweep*", "--me", away, "absent*"):
        assert lab.run("n1", f"job wait {selection}").exit_code == 3, selection
    done = lab.run("n1", "job wait oth*")
    assert (done.exit_code, "no answer from n2" in done.output) == (0, True)


def node_goes_after_its_job(lab):
    """A job's result is read as soon as it ends, so the later loss of its node does not matter."""
    long, short = lab.submit("n1", "long"), lab.submit("n2", "short")
    lab.end_later(5, short)
    lab.end_later(40, long)
    lab.later(15, lambda: lab.life.network.isolated.add(lab.life.servers["n2"].host))

    assert lab.run("n1", "job wait long short").exit_code == 0


def node_goes_before_the_wait(lab):
    """The result of a recent job is unknown if its node has gone down since. The wait says so."""
    early = lab.submit("n1", "early", "--node n2", seconds=10)
    lab.end(early)
    operations.down(lab.life, "n2", "stop")
    lab.life.loop.sleep(20)
    lab.end_later(5, lab.submit("n1", "late"))

    done = lab.run("n1", "job wait --me")

    assert (done.exit_code, f"({early}) is unknown" in done.output) == (3, True)
    assert lab.run("n1", "job wait late").exit_code == 0


def job_lost_with_its_node(lab):
    """`job wait` returns if its job could run only on a node that has been removed."""
    pinned = lab.submit("n2", "pinned", "--node n2")
    session = lab.operator("n1")._session
    (job,) = select_for_wait(session, [pinned]).jobs
    watch = JobWatch.of(session, job)
    watch.poll()
    lab.life.servers["n2"].power_off()
    lab.life.loop.sleep(60)
    for _ in range(20):
        watch.poll()
        lab.life.loop.sleep(2)
    assert not watch.has_ended  # the node may come back
    lab.life.sign(lab.life.servers["n1"], "cluster recover n2 --powered-off --yes --timeout 20s")

    (document,) = ended_jobs([watch], 120, lambda watch: None)

    assert (document["state"], document["result"]) == ("lost", None)


def own_agent_has_just_started(lab):
    """An agent that has yet to hear from its peers must not say that no job runs on them."""
    lab.life.loop.sleep(60)
    for selection in ("--me", "fold", "fo*"):
        lab.end(lab.submit("n1", "fold"))
        away = lab.submit("n2", "fold", "--node n2")
        lab.end_later(30, away, is_failure=True)
        operations.restart(lab.life, "n1", "kill")

        done = lab.run("n1", f"job wait {selection}")

        assert (done.exit_code, f"({away}): failed" in done.stdout) == (1, True), done.output
    lab.submit("n2", "fold")
    operations.down(lab.life, "n2", "kill")
    operations.restart(lab.life, "n1", "kill")
    assert lab.run("n1", "job wait --me").exit_code == 3


def status_with_a_silent_member(lab):
    """`cluster status` lists a silent node even just after a restart, and marks its sums."""
    lab.life.loop.sleep(60)
    operations.down(lab.life, "n2", "kill")
    operations.down(lab.life, "n3", "kill")
    lab.life.loop.sleep(60)
    operations.restart(lab.life, "n1", "kill")
    lab.life.start(lab.life.servers["n3"])

    done = lab.run("n1", "cluster status --json")

    states = {node["name"]: node["state"] for node in done.document["nodes"]}
    assert (done.exit_code, states["n2"], len(states)) == (1, "failed", 3), done.output
    gpus = done.document["cluster"]["gpus"]
    assert (gpus["known_count"], gpus["node_count"]) == (2, 3)
    printed = lab.run("n1", "cluster status").stdout
    assert f" gpus   at least {gpus['total']}: " in printed
    assert "in use; 2/3 nodes reporting" in printed


def result_from_another_node(lab):
    """A job was submitted on this node but ran on another, so the local copy of its state is
    outdated.

    `job wait` must still return the same values as `job show`.
    """
    job_id = lab.submit("n1", "trial", "--node n2", seconds=10)
    lab.end_later(20, job_id, is_failure=True)
    waited = lab.run("n1", f"job wait --json {job_id}").document
    lab.later(20, lambda: lab.fail_label("direct"))
    submitted = lab.run("n1", "job submit --node n2 --wait --json -- true direct").document

    by_name = lab.operator("n1").wait_for_job("trial", timeout_seconds=5)
    for job in (waited, by_name, submitted):
        shown = lab.run("n1", f"job show --json {job['id']}").document
        assert (job["to_node"], job["attempt"], bool(job["exit_code"])) == ("n2", 1, True), job
        assert {key for key in job if job[key] != shown[key]} <= {"to_node", "spec"}


def wait_inside_a_job(lab):
    """A job that runs `job wait` does not wait for itself.

    If it waits for a name pattern, earlier jobs with its own name are ignored too.
    """
    lab.end(lab.submit("n1", "train-then-eval"), is_failure=True)
    own = os.environ["ESNODE_JOB_ID"] = lab.submit("n1", "train-then-eval")
    for selection in ("train*", "--me"):
        train = lab.submit("n2", "train")
        lab.end_later(5, train)
        done = lab.run("n1", f"job wait {selection}")
        assert (done.exit_code, train in done.stdout, own in done.stdout) == (0, True, False)
    for selection in (own, own[-8:], "train-then*"):
        done = lab.run("n1", f"job wait {selection}")
        assert (done.exit_code, "cannot wait for itself" in done.output) == (1, True)

    lab.end(own)  # a process may keep the variable after its job has ended
    assert lab.run("n1", f"job wait {own}").exit_code == 0


def library_limits(lab):
    """The library refuses an ambiguous ID prefix, and keeps its timeout while the agent starts."""
    first, _ = lab.submit("n1", "one"), lab.submit("n1", "two")
    with pytest.raises(InvalidRequest, match="names 2 jobs"):
        lab.operator("n1").wait_for_job(first[:4], timeout_seconds=1)

    operations.down(lab.life, "n2", "kill")
    operations.restart(lab.life, "n1", "kill")
    started_seconds = monotonic_seconds()
    with pytest.raises(TimedOut):
        lab.operator("n1").wait_for_job("one", timeout_seconds=1)
    assert monotonic_seconds() - started_seconds < 5


def sweep_with_failures(lab):
    """`job wait` counts a sweep's results, and one command submits only the failed jobs again."""
    ids = []
    for number in range(7):
        ids.append(lab.submit(f"n{1 + number % 2}", f"sweep-{number}"))
        lab.end(ids[-1], is_failure=number < 3)
    done = lab.run("n1", "job wait sweep*")
    assert (done.exit_code, len(done.output.splitlines())) == (1, 9), done.output
    assert "waited for 7 jobs: 4 succeeded, 3 failed" in done.output
    assert "4 succeeded, 3 failed" in lab.run("n1", "job wait --me").output

    # Run 2 is repeated by hand. Run 1 is corrected: it has another command under its name.
    again = lab.run("n1", "job submit --parsable --name sweep-2 --preemptible -- true run3")
    lab.end(lab.submit("n2", "sweep-1"))
    assert lab.run("n1", "job resume --dry-run sweep*").stdout.count("would be resumed") == 1
    done = lab.run("n1", "job resume --restart --json sweep*")

    resumed = [json.loads(line)["id"] for line in done.stdout.splitlines()]
    assert (done.exit_code, resumed) == (0, ids[:1]), done.output
    assert f"({ids[2]}) is left out: it was submitted again as {again.stdout}" in done.output
    assert f"({ids[1]}) is left out" in done.output
    assert lab.run("n1", "job resume --restart sweep*").exit_code == 1
    assert lab.run("n1", f"job resume --restart {ids[1]}").exit_code == 0


def parsable_submission(lab):
    """With --parsable, standard output has only the ID, also with --wait."""
    lab.later(10, lambda: lab.fail_label("waited"))
    done = lab.run("n1", "job submit --parsable --wait -- true waited")

    assert done.exit_code == 1
    assert done.stdout == lab.run("n1", "job show --json true").document["id"] + "\n"
    assert lab.run("n1", "job submit --parsable --json -- true").exit_code == 2
    assert "did you mean n2?" in lab.run("n1", "job submit --node n2.lab -- true").output


def different_clocks(lab):
    """A new failure counts although another node's clock is three hours ahead."""
    lab.life.servers["n1"].job_clock_offset_seconds = 3 * 3600
    failed = lab.submit("n2", "first", "--node n2")
    other = lab.submit("n1", "second", "--node n1")
    lab.end(failed, is_failure=True)
    lab.end(other)

    for node in "n1", "n2", "n3":
        done = lab.run(node, "job wait --me")
        assert (done.exit_code, failed in done.stdout) == (1, True), done.output


SCENARIOS = (
    corrected_job,
    failure_before_the_wait,
    default_names,
    earlier_sweep,
    different_clocks,
    library_and_changes,
    many_of_one_name,
    job_on_a_silent_node,
    node_goes_after_its_job,
    node_goes_before_the_wait,
    job_lost_with_its_node,
    own_agent_has_just_started,
    status_with_a_silent_member,
    result_from_another_node,
    wait_inside_a_job,
    library_limits,
    sweep_with_failures,
    parsable_submission,
)


if __name__ == "__main__":
    run_and_exit(lambda folder, name: named(SCENARIOS, name)(Lab(folder)))
