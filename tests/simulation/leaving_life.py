"""Scenarios in which a job must leave its node or its GPU while every GPU is busy.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network.
"""

import sys
from types import SimpleNamespace

from esnode.drivers.simulated.machine import CLEAR, FaultInjected
from esnode.jobs.cluster.evacuation.evictions import BackendLoad
from esnode.jobs.cluster.evacuation.room import ROOM
from simulations.life import operations
from simulations.life.cluster import Cluster
from simulations.life.hardware import CHECKPOINT_FOLDER
from tests.simulation.entry_point import named, run_and_exit

THREE_NODES = 1013
TWO_GPUS_EACH = 5
SAVING = f"--private-workdir --checkpoint {CHECKPOINT_FOLDER}"


class BusyCluster:
    """`train` of priority 8 runs on n1, other jobs fill all GPUs, and three more wait."""

    def __init__(self, folder, seed, *, train=SAVING, filler="", queue_on="n2"):
        self.life = Cluster(seed, folder, lambda line: print(line, file=sys.__stdout__))
        self.life.form()
        self.sleep(40)
        servers = self.life.servers
        for name in ("n2", "n3")[: len(servers) - 1]:
            for index in range(len(servers[name].hardware.gpus)):
                self.submit(name, f"{name}-{index}", f"--priority 2 --node {name} {filler}")
        self.submit("n1", "train", f"--priority 8 {train}")
        for index in range(1, len(servers["n1"].hardware.gpus)):
            self.submit("n1", f"n1-{index}", f"--priority 2 --node n1 {filler}")
        for index in range(3):
            self.submit(queue_on, f"low-{index}", "--priority 1")
        assert self.jobs()["train"] == ("n1", "running"), self.jobs()

    def sleep(self, seconds):
        self.life.loop.sleep(seconds)

    def run(self, command, node="n1"):
        return self.life.run(self.life.servers[node], command)

    def text(self, command):
        return " ".join(self.run(command).output.split())

    def sign(self, command):
        return " ".join(self.life.sign(self.life.servers["n1"], command).output.split())

    def submit(self, node, name, options):
        done = self.run(f"job submit --name {name} --gpus 1 {options} -- true", node)
        assert done.exit_code == 0, done.output
        self.sleep(2)

    def finish(self, name, seconds=15):
        server, process = self.life.process(name)
        server.hardware.finish(process)
        self.sleep(seconds)

    def jobs(self):
        jobs = self.run("jobs --json", "n2").document["jobs"]
        return {job["name"]: (job["node_name"], job["state"]) for job in jobs}

    def started_low(self):
        jobs = self.jobs()
        return [name for name in jobs if name.startswith("low") and jobs[name][1] != "queued"]

    def break_gpu(self, kind="needs-reset", job="train"):
        server, process = self.life.process(job)
        gpu = next(one for one in server.agent.work.job_table if one.name == job).gpus[0]
        server.hardware.apply(FaultInjected(gpu=gpu, kind=kind))
        self.sleep(45)
        return process

    def is_claiming(self):
        return bool(self.life.servers["n1"].agent.work.deps.scheduler.queue.leaving)

    def assert_moved_to(self, node):
        assert self.jobs()["train"] == (node, "running"), self.jobs()
        assert self.started_low() == []


def drain(folder):
    cluster = BusyCluster(folder, THREE_NODES)
    cluster.submit("n1", "waiting", "--priority 1")
    preview = cluster.text("cluster drain n1 --dry-run")
    progress = cluster.sign("cluster drain n1 --wait 10s")
    why_train = cluster.text("why train")
    why_low = cluster.text("why low-0")
    cluster.finish("n3-0")

    cluster.assert_moved_to("n3")
    assert "it keeps running until it gets 1 GPU on n2, n3 (position 1" in progress, progress
    assert "it keeps running until it gets 1 GPU" in why_train, why_train
    assert "would wait for room on n2, n3" in preview, preview
    assert "would move to n2: still queued" in preview, preview
    assert "behind train of" in why_low, why_low


def drain_onto_the_queues_node(folder):
    cluster = BusyCluster(folder, THREE_NODES)
    cluster.sign("cluster drain n1 --wait 10s")
    cluster.finish("n2-0")

    cluster.assert_moved_to("n2")


def user_at_the_limit(folder):
    cluster = BusyCluster(folder, THREE_NODES)
    cluster.sign("job limits --gpus 1")
    cluster.sign("cluster drain n1 --wait 10s")
    cluster.finish("n2-0")

    cluster.assert_moved_to("n2")


def higher_priority_goes_first(folder):
    cluster = BusyCluster(folder, THREE_NODES)
    cluster.submit("n2", "urgent", "--priority 9")
    cluster.sign("cluster drain n1 --wait 10s")
    cluster.finish("n3-0")

    assert cluster.jobs()["urgent"] == ("n3", "running")
    assert cluster.jobs()["train"] == ("n1", "running")


def agent_killed(folder):
    cluster = BusyCluster(folder, THREE_NODES)
    cluster.sign("cluster drain n1 --wait 10s")
    operations.restart(cluster.life, "n1", "kill")
    cluster.sleep(40)
    cluster.finish("n3-0")

    cluster.assert_moved_to("n3")


def partition_ends_the_claim(folder):
    cluster = BusyCluster(folder, THREE_NODES)
    cluster.sign("cluster drain n1 --wait 10s")
    operations.isolate(cluster.life, "n1")
    cluster.finish("n2-0", seconds=40)

    assert cluster.started_low() == ["low-0"]


def undrain_ends_the_claim(folder):
    cluster = BusyCluster(folder, THREE_NODES)
    cluster.sign("cluster drain n1 --wait 10s")
    cluster.sign("cluster undrain n1")
    cluster.sleep(4)
    cluster.finish("n3-0", seconds=7)

    assert cluster.started_low() == ["low-0"]


def unsuitable_node_is_not_claimed(folder):
    cluster = BusyCluster(folder, THREE_NODES, train=f"{SAVING} --node n1 --node n2")
    cluster.sign("cluster drain n1 --wait 10s")
    cluster.finish("n3-0", seconds=7)

    assert cluster.started_low() == ["low-0"]


def queued_jobs_leave(folder):
    cluster = BusyCluster(folder, THREE_NODES, queue_on="n1")
    cluster.sign("cluster drain n1 --wait 5s")

    jobs = cluster.jobs()
    assert all(jobs[f"low-{index}"][0] != "n1" for index in range(3)), jobs
    cluster.finish("n3-0")
    cluster.assert_moved_to("n3")
    cluster.finish("n2-0", seconds=7)
    assert cluster.started_low() == ["low-0"]


def job_that_waits_for_another_leaves(folder):
    cluster = BusyCluster(folder, THREE_NODES)
    cluster.submit("n1", "next", "--priority 5 --after n2-0")
    cluster.sign("cluster drain n1 --wait 5s")
    assert cluster.jobs()["next"][0] != "n1"

    cluster.finish("n2-0")
    cluster.assert_moved_to("n2")
    cluster.finish("n3-0")
    assert cluster.jobs()["next"] == ("n3", "running")


def limited_job_leaves(folder):
    cluster = BusyCluster(folder, THREE_NODES, train=f"{SAVING} --at-most 1")
    cluster.sign("cluster drain n1 --wait 10s")
    cluster.finish("n2-0")

    cluster.assert_moved_to("n2")


def shared_job_leaves(folder):
    cluster = BusyCluster(folder, THREE_NODES, train=f"{SAVING} --shared --gpu-memory 6GB")
    cluster.sign("cluster drain n1 --wait 10s")
    cluster.finish("n2-0")

    cluster.assert_moved_to("n2")


def queued_jobs_stay_beside_older_agents(folder):
    cluster = BusyCluster(folder, THREE_NODES, queue_on="n1")
    for name in ("n2", "n3"):
        del cluster.life.servers[name].agent._components.cluster._rpc_handlers[ROOM.kind]
    cluster.sign("cluster drain n1 --wait 30s")
    cluster.finish("n3-0")

    cluster.assert_moved_to("n3")
    cluster.finish("n2-0")
    assert cluster.started_low() == ["low-0"]


def preempts(folder):
    cluster = BusyCluster(folder, THREE_NODES, filler="--preemptible")
    cluster.sign("cluster drain n1 --wait 30s")
    cluster.sleep(5)

    jobs = cluster.jobs()
    cluster.assert_moved_to(jobs["train"][0])
    assert jobs["train"][0] != "n1", jobs
    assert sorted(jobs[name][1] for name in ("n2-0", "n3-0")) == ["queued", "running"], jobs


def turn_outlasts_another_migration(folder):
    """Jobs leave one at a time, so a job may have to keep its GPU idle for a while."""
    cluster = BusyCluster(folder, THREE_NODES)
    evictions = cluster.life.servers["n1"].agent.migration.evacuator.evictions
    slow_migration = SimpleNamespace(load=lambda: BackendLoad(1, 1, ()))
    evictions.backends.append(slow_migration)
    cluster.sign("cluster drain n1 --wait 10s")
    cluster.finish("n2-0", seconds=60)
    assert cluster.started_low() == []

    evictions.backends.remove(slow_migration)
    cluster.sleep(10)
    cluster.assert_moved_to("n2")


def faulty_gpu(folder):
    cluster = BusyCluster(folder, THREE_NODES)
    cluster.break_gpu()
    cluster.finish("n2-0")

    cluster.assert_moved_to("n2")


def faulty_gpu_on_own_node(folder):
    cluster = BusyCluster(folder, TWO_GPUS_EACH, queue_on="n1")
    first = cluster.break_gpu()
    cluster.finish("n1-1")

    assert first.end
    cluster.assert_moved_to("n1")


def preempts_on_own_node(folder):
    cluster = BusyCluster(folder, TWO_GPUS_EACH, filler="--preemptible")
    first = cluster.break_gpu()
    cluster.sleep(20)

    assert first.end
    cluster.assert_moved_to("n1")
    assert cluster.jobs()["n1-1"][1] == "queued"


def uncooled_gpu(folder, cooling_ratio=0.15):
    cluster = BusyCluster(folder, THREE_NODES)
    operations.cooling(cluster.life, "n1", cooling_ratio)
    assert cluster.life.wait_for(cluster.is_claiming, seconds=600), cluster.text("why train")
    cluster.finish("n2-0")

    cluster.assert_moved_to("n2")


def gpu_shut_down_by_heat(folder):
    uncooled_gpu(folder, cooling_ratio=0.05)


def wide_job_holds_gpus(folder):
    """A job of two GPUs on a node with two cannot restart there, and holds another node's."""
    cluster = BusyCluster(folder, TWO_GPUS_EACH)
    cluster.run("job cancel low-* train n1-1")
    cluster.sleep(10)
    cluster.submit("n1", "wide", f"--priority 8 {SAVING} --gpus 2")
    cluster.submit("n2", "low-3", "--priority 1")
    cluster.break_gpu(job="wide")
    cluster.finish("n2-0", seconds=60)
    cluster.finish("n2-1")

    assert cluster.jobs()["wide"] == ("n2", "running"), cluster.jobs()
    assert cluster.jobs()["low-3"][0] == "n1", cluster.jobs()


def repair_ends_the_claim(folder):
    cluster = BusyCluster(folder, THREE_NODES)
    cluster.break_gpu()
    cluster.break_gpu(CLEAR)
    cluster.finish("n2-0", seconds=7)

    assert cluster.started_low() == ["low-0"]


def pause_ends_the_claim(folder):
    cluster = BusyCluster(folder, THREE_NODES)
    cluster.break_gpu()
    assert cluster.run("control pause migration").exit_code == 0
    cluster.sleep(4)
    cluster.finish("n2-0", seconds=7)

    assert cluster.started_low() == ["low-0"]


SCENARIOS = (
    drain,
    drain_onto_the_queues_node,
    user_at_the_limit,
    higher_priority_goes_first,
    agent_killed,
    partition_ends_the_claim,
    undrain_ends_the_claim,
    unsuitable_node_is_not_claimed,
    queued_jobs_leave,
    queued_jobs_stay_beside_older_agents,
    job_that_waits_for_another_leaves,
    limited_job_leaves,
    shared_job_leaves,
    preempts,
    turn_outlasts_another_migration,
    faulty_gpu,
    faulty_gpu_on_own_node,
    preempts_on_own_node,
    uncooled_gpu,
    gpu_shut_down_by_heat,
    wide_job_holds_gpus,
    repair_ends_the_claim,
    pause_ends_the_claim,
)

if __name__ == "__main__":
    run_and_exit(lambda folder, name: named(SCENARIOS, name)(folder))
