"""Scenarios of shared GPUs, retries and updates in a busy cluster.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network.
"""

import re
import sys

from esnode.model.job_states import Phase
from simulations.life import operations
from simulations.life.cluster import Cluster
from simulations.life.hardware import CHECKPOINT_FOLDER
from simulations.life.sandbox import patch
from tests.simulation.entry_point import named, run_and_exit

THREE_NODES = 1013
SAVING = f"--private-workdir --checkpoint {CHECKPOINT_FOLDER}"
HALF = "--gpus 1 --shared --gpu-memory 30GiB"


class Queue:
    """Three nodes of one GPU each."""

    def __init__(self, folder):
        self.life = Cluster(THREE_NODES, folder, lambda line: print(line, file=sys.__stdout__))
        self.starts = []
        self.life.on_join = self._watch
        self.life.form()
        self.sleep(10)

    def _watch(self, server):
        def note(process):
            self.life.trace(f"`{process.command}` starts on {server.name}")
            self.starts.append(process)

        server.hardware.on_start = note

    def sleep(self, seconds):
        self.life.loop.sleep(seconds)

    def run(self, node, command):
        done = self.life.run(self.life.servers[node], command)
        assert done.exit_code == 0, done.output
        return done

    def submit(self, node, name, options=""):
        done = self.run(node, f"job submit --json --name {name} {options} -- true {name}")
        self.sleep(1)
        return done.document["id"]

    def fill(self, *nodes):
        for node in nodes:
            self.submit(node, f"on-{node}", f"--gpus 1 --node {node}")

    def sweep(self, node, options):
        """Submit four runs, of which two fit a GPU."""
        for number in range(4):
            self.submit(node, f"run{number}", f"{HALF} {options}")

    def starts_after_end(self, name, seconds=6, how="finish"):
        before = len(self.starts)
        server, process = self.life.process(name)
        self.life.trace(f"{name}: {how}")
        getattr(server.hardware, how)(process)
        self.sleep(seconds)
        return [process.name for process in self.starts[before:]]

    def lose(self, node):
        self.life.servers.pop(node).power_off()

    def recover(self, node, via):
        self.sleep(20)
        command = f"cluster recover {node} --powered-off --yes --timeout 20s"
        return self.life.sign(self.life.servers[via], command).output

    def commands_of(self, name):
        return [process.command for process in self.starts if process.name == name]


def freed_room_goes_to_an_urgent_job_of_another_node(folder):
    queue = Queue(folder)
    queue.fill("n1", "n3")
    queue.sweep("n2", "--priority 1")
    queue.submit("n1", "urgent", f"{HALF} --priority 9")

    assert queue.starts_after_end("run0") == ["urgent"]
    assert queue.starts_after_end("run1") == ["run2"]


def freed_room_goes_to_the_jobs_of_a_drained_node(folder):
    queue = Queue(folder)
    queue.fill("n3")
    queue.sweep("n2", "--priority 0 --node n2")
    for name in ("leaving0", "leaving1"):
        queue.submit("n1", name, f"{HALF} {SAVING}")
    queue.life.sign(queue.life.servers["n1"], "cluster drain n1 --wait 10s")

    first = queue.starts_after_end("run0", seconds=20)
    second = queue.starts_after_end("run1", seconds=20)

    assert sorted(first + second) == ["leaving0", "leaving1"], (first, second)
    assert queue.starts_after_end("leaving0") == ["run2"]


def room_on_a_newly_shared_gpu_is_handed_out_in_order(folder):
    queue = Queue(folder)
    queue.fill("n1", "n2", "n3")
    queue.submit("n1", "first", f"{HALF} --priority 9")
    queue.submit("n2", "second", f"{HALF} --priority 6")
    queue.submit("n1", "third", f"{HALF} --priority 1")

    assert queue.starts_after_end("on-n1") == ["first", "second"]


def job_that_never_takes_its_room_is_passed_over(folder):
    queue = Queue(folder)
    queue.fill("n1", "n3")
    queue.sweep("n2", "--priority 1")
    queue.submit("n1", "absent", f"{HALF} --priority 9")

    async def never_send(*_, **__):
        return True

    patch("esnode.jobs.cluster.queue.cluster_scheduler:ClusterScheduler._offer", never_send)

    assert queue.starts_after_end("run0", seconds=10) == []
    queue.sleep(6)
    assert queue.starts[-1].name == "run2"
    assert queue.starts_after_end("run1") == ["run3"]


def room_is_not_kept_for_a_job_whose_agent_has_died(folder):
    queue = Queue(folder)
    queue.fill("n1", "n3")
    queue.sweep("n2", "--priority 1")
    queue.submit("n1", "absent", f"{HALF} --priority 9")
    operations.down(queue.life, "n1", "kill")

    assert queue.starts_after_end("run0", seconds=15) == ["run2"]


def retry_waits_although_another_node_is_free(folder):
    queue = Queue(folder)
    queue.fill("n3")
    queue.submit("n2", "neighbour", f"{HALF} --node n2")
    queue.submit("n1", "flaky", f"{HALF} --retries 1")
    queue.submit("n1", "next", "--gpus 1 --node n1")

    assert "flaky" not in queue.starts_after_end("flaky", seconds=9, how="fail")
    queue.sleep(6)
    assert len(queue.commands_of("flaky")) == 2


def retry_has_its_place_in_the_order_as_soon_as_it_is_due(folder):
    queue = Queue(folder)
    queue.fill("n2", "n3")
    queue.submit("n1", "flaky", "--gpus 1 --retries 3 --priority 9")
    for number in range(6):
        queue.submit("n2", f"low{number}", "--gpus 1 --priority 1")

    for turn in range(2):
        server, _ = queue.life.process("flaky")
        queue.starts_after_end("flaky", seconds=12, how="fail")
        other = next(one for one in queue.life.servers.values() if one is not server)

        assert queue.starts_after_end(other.hardware.running[0].name) == ["flaky"], turn


def drain_hands_over_a_waiting_job_with_its_checkpoint(folder):
    queue = Queue(folder)
    queue.fill("n2", "n3")
    queue.submit("n1", "saved", f"--gpus 1 {SAVING}")
    queue.run("n1", "job stop saved")
    queue.fill("n1")
    queue.run("n1", "job resume saved")
    queue.life.sign(queue.life.servers["n1"], "cluster drain n1 --wait 10s")

    jobs = queue.run("n2", "jobs --json").document["jobs"]

    (job,) = (job for job in jobs if job["name"] == "saved")
    assert job["node_name"] != "n1"
    assert queue.starts_after_end(f"on-{job['node_name']}") == ["saved"]
    assert queue.starts[-1].checkpoint.read_text().startswith("saved by")


def recovery_prints_the_resume_for_steps_without_a_start(folder):
    queue = Queue(folder)
    queue.submit("n1", "first", "--node n1")
    steps = [queue.submit("n2", "second", "--after first")]
    steps.append(queue.submit("n2", "third", "--after second"))
    started = queue.submit("n2", "started", "--gpus 1")
    assert queue.life.process("started")[0].name == "n2"
    queue.lose("n2")

    printed = queue.recover("n2", "n1")

    (resume,) = re.findall(r"has 2 jobs with no recorded start\. To go on: esnode (.*)", printed)
    assert resume.split() == ["job", "resume", *steps]
    assert f"job resume --restart {started}" in printed
    assert queue.starts_after_end("first") == []
    queue.run("n3", resume)
    queue.sleep(5)
    assert queue.starts_after_end("second") == ["third"]


class Update(Queue):
    """A job waits on n2, and a recovery would queue it again. One peer holds its backup."""

    def __init__(self, folder):
        super().__init__(folder)
        self.fill("n1", "n2", "n3")
        job = self.submit("n2", "step", f"--gpus 1 {SAVING}")
        self.holder = self.life.servers["n2"].agent.work.view(job).backup_node
        self.other = "n3" if self.holder == "n1" else "n1"

    def update(self):
        """Return whether the update has warned."""
        printed = " ".join(self.run("n2", "job update step -- true step new").output.split())
        return "a recovery may start the job as it was before" in printed

    def commands_after_recovery(self, nodes):
        self.recover(nodes, self.holder)
        self.starts_after_end(f"on-{self.holder}", seconds=20)
        return self.commands_of("step")


def recovery_starts_the_updated_command(folder):
    queue = Update(folder)
    assert not queue.update()
    queue.lose("n2")

    assert queue.commands_after_recovery("n2") == ["true step new"]


def recovery_ignores_a_holder_that_missed_the_update(folder):
    queue = Update(folder)
    operations.down(queue.life, queue.holder, "stop")
    assert not queue.update()
    queue.lose("n2")
    operations.up(queue.life, queue.holder)

    assert queue.commands_after_recovery("n2") == ["true step new"]


def holder_that_returns_drops_the_superseded_command(folder, restarts_owner=False):
    queue = Update(folder)
    operations.down(queue.life, queue.holder, "stop")
    queue.sleep(20)
    assert not queue.update()
    if restarts_owner:
        operations.restart(queue.life, "n2", "stop")
        queue.sleep(20)
    operations.up(queue.life, queue.holder)
    queue.sleep(30)
    queue.lose("n2")
    queue.lose(queue.other)

    assert "true step" not in queue.commands_after_recovery(f"n2 {queue.other}")


def holder_drops_the_superseded_command_after_a_restart_of_the_jobs_agent(folder):
    holder_that_returns_drops_the_superseded_command(folder, restarts_owner=True)


def update_warns_if_no_peer_can_learn_of_it(folder):
    queue = Update(folder)
    operations.isolate(queue.life, "n2")
    queue.sleep(30)  # the node now knows that the holder of its backup does not answer

    assert queue.update()


def update_of_a_job_that_never_has_a_backup_does_not_warn(folder):
    queue = Queue(folder)
    queue.fill("n2")
    queue.submit("n2", "step", "--gpus 1 --node n2")

    assert "warning" not in queue.run("n2", "job update step -- true step new").output


class Reclaim(Queue):
    """A job has moved from n1 to n2, and waits there."""

    def __init__(self, folder):
        super().__init__(folder)
        self.fill("n3")
        self.submit("n1", "step", f"--gpus 1 {SAVING}")
        self.sleep(5)
        self.run("n1", "job migrate step --to n2")
        self.sleep(20)
        self.run("n2", "job stop step")
        self.sleep(10)

    def update(self, options=""):
        self.run("n2", f"job update step {options} -- true step new")
        self.sleep(5)

    def reclaim(self):
        self.sleep(20)
        return self.life.sign(self.life.servers["n1"], "job reclaim step --powered-off n2 --yes")

    def assert_is_refused(self):
        done = self.reclaim()
        assert done.exit_code == 1, done.output
        assert "was updated after it left this node" in " ".join(done.output.split())
        assert not self.life.servers["n1"].agent.work.job_table.held(Phase.QUEUED, Phase.ENDED)


def reclaim_takes_the_updated_command(folder):
    queue = Reclaim(folder)
    queue.update()
    queue.lose("n2")

    assert queue.reclaim().exit_code == 0
    queue.run("n1", "job resume step")
    queue.sleep(10)
    assert queue.commands_of("step")[-1] == "true step new"


def reclaim_is_refused_on_a_node_that_cannot_run_the_update(folder):
    queue = Reclaim(folder)
    queue.update("--gpus 2 --force")
    queue.lose("n2")

    queue.assert_is_refused()


def reclaim_is_refused_on_a_node_that_missed_the_update(folder):
    queue = Reclaim(folder)
    operations.down(queue.life, "n1", "stop")
    queue.update()
    queue.lose("n2")
    operations.up(queue.life, "n1")

    queue.assert_is_refused()
    queue.recover("n2", "n1")
    queue.run("n1", "job resume step")
    queue.sleep(30)
    assert queue.commands_of("step")[-1] == "true step new"


SCENARIOS = (
    freed_room_goes_to_an_urgent_job_of_another_node,
    freed_room_goes_to_the_jobs_of_a_drained_node,
    room_on_a_newly_shared_gpu_is_handed_out_in_order,
    job_that_never_takes_its_room_is_passed_over,
    room_is_not_kept_for_a_job_whose_agent_has_died,
    retry_waits_although_another_node_is_free,
    retry_has_its_place_in_the_order_as_soon_as_it_is_due,
    drain_hands_over_a_waiting_job_with_its_checkpoint,
    recovery_prints_the_resume_for_steps_without_a_start,
    recovery_starts_the_updated_command,
    recovery_ignores_a_holder_that_missed_the_update,
    update_warns_if_no_peer_can_learn_of_it,
    update_of_a_job_that_never_has_a_backup_does_not_warn,
    holder_that_returns_drops_the_superseded_command,
    holder_drops_the_superseded_command_after_a_restart_of_the_jobs_agent,
    reclaim_takes_the_updated_command,
    reclaim_is_refused_on_a_node_that_cannot_run_the_update,
    reclaim_is_refused_on_a_node_that_missed_the_update,
)

if __name__ == "__main__":
    run_and_exit(lambda folder, name: named(SCENARIOS, name)(folder))
