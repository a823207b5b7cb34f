"""Scenarios in which an operator drains one GPU, or renames a node.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network.
"""

import re
import sys

from esnode.drivers.simulated.machine import FaultInjected
from simulations.life import operations
from simulations.life.cluster import Cluster
from simulations.life.hardware import CHECKPOINT_FOLDER
from simulations.life.network import PORT
from tests.simulation.entry_point import named, run_and_exit

TWO_NODES, TWO_RACKS, TWO_GPUS_EACH = 42, 24, 5
SAVING = f"--private-workdir --checkpoint {CHECKPOINT_FOLDER}"


class Site:
    """A cluster whose operator works on n1."""

    def __init__(self, folder, seed=TWO_GPUS_EACH):
        self.life = Cluster(seed, folder, lambda line: print(line, file=sys.__stdout__))
        self.life.form()
        self.servers = self.life.servers
        self.sleep(40)

    def sleep(self, seconds):
        self.life.loop.sleep(seconds)

    def run(self, command, node="n1", **options):
        return self.life.run(self.servers[node], command, **options)

    def text(self, command, node="n1", **options):
        return " ".join(self.run(command, node, **options).output.split())

    def sign(self, command, exit_code=0):
        done = self.life.sign(self.servers["n1"], command)
        assert done.exit_code == exit_code, done.output
        return " ".join(done.output.split())

    def submit(self, name, options="", node="n2"):
        done = self.run(f"job submit --name {name} --gpus 1 {options} -- true", node)
        assert done.exit_code == 0, done.output
        self.sleep(4)

    def uuid(self, index, node="n2"):
        return self.servers[node].hardware.gpus[index].uuid

    def place(self, job):
        """Return the server and the index of the GPU on which a job's process runs."""
        server, process = self.life.process(job)
        return server.name, [gpu.uuid for gpu in server.hardware.gpus].index(process.gpus[0])

    def fill_other_nodes(self):
        for name, server in self.servers.items():
            for index in range(len(server.hardware.gpus) * (name != "n2")):
                self.submit(f"{name}-{index}", f"--node {name}", name)

    def alerts(self):
        alerts = self.run("cluster alerts --json").document["alerts"]
        return {alert["code"]: alert["severity"] for alert in alerts if "gpu" in alert["code"]}

    def rack_draw_watts(self):
        return self.run("power status --json").document["domains"][0]["draw_watts"]

    def slots(self, rack="r01"):
        return [(slot.name, slot.node_id) for slot in self.life.config(rack).slots]

    def join_under_new_name(self, node, name):
        """Follow the errors of `cluster join`. Return the last error, and the join's output."""
        server = self.servers[node]
        seed = f"--seed {self.servers['n1'].host}:{PORT}"
        token = self.run(f"cluster invite --rack {server.rack} {seed}").stdout
        join = f"cluster join --name {name}"
        refusal = self.text(join, node, stdin=token)
        assert f"run `esnode cluster drain {node}` before it leaves" in refusal, refusal
        self.sign(f"cluster drain {node}")
        self.run("cluster leave --yes", node)
        self.sleep(3)
        refusal = self.text(join, node, stdin=token)
        (server.folder / "identity").rename(server.folder / "identity.old")
        vars(server).pop("node_id", None)
        joined = self.text(join, node, stdin=token)
        self.sleep(5)
        return refusal, joined


def commands_in(text):
    return re.findall(r"`esnode ([^`]+)`", text)


def job_moves_and_its_neighbour_stays(folder):
    site = Site(folder)
    site.submit("train", SAVING)
    site.submit("beside", f"{SAVING} --node n2")
    node, index = site.place("train")
    beside = site.life.process("beside")[1]
    assert node == "n2"

    preview = site.text(f"cluster drain n2 --gpu {index} --dry-run")
    progress = site.sign(f"cluster drain n2 --gpu {index} --reason fan")
    site.submit("new", "--node n2")

    assert re.search(r"train \S+ would move to n[13]", preview), preview
    assert "beside" not in preview + progress
    assert f"GPU {index} of n2 is drained: nothing holds it" in progress, progress
    assert site.place("train")[0] != "n2"
    assert site.life.process("beside")[1] is beside
    for command in ("gpus n2", "cluster status", "cluster alerts", "why new", "why n2"):
        assert re.search(r"drained(: | \()fan", site.text(command)), command
    assert f"GPU {index} is drained: fan" in site.text("status", "n2")
    assert f"undrain n2 --gpu {site.uuid(index)}" in site.sign("cluster undrain n2")

    site.sign(f"cluster undrain n2 --gpu {index}")
    site.sleep(5)
    assert site.place("new") == ("n2", index)


def job_restarts_on_its_own_node(folder):
    site = Site(folder)
    site.fill_other_nodes()
    site.submit("train", SAVING)
    _, index = site.place("train")

    preview = site.text(f"cluster drain n2 --gpu {index} --dry-run")
    site.sign(f"cluster drain n2 --gpu {site.uuid(index).lower()}")
    site.sleep(5)

    assert f"would move to GPU {1 - index} of the same node" in preview, preview
    assert site.place("train") == ("n2", 1 - index)

    for exit_code in (0, 0, 1):  # the restarts of a day are limited
        _, index = site.place("train")
        site.sign(f"cluster undrain n2 --gpu {1 - index}")
        progress = site.sign(f"cluster drain n2 --gpu {index} --wait 30s", exit_code)
        site.sleep(5)
    assert "was tried 3 times within a day" in progress, progress


def immovable_job_is_waited_for(folder):
    site = Site(folder)
    site.submit("once")
    _, index = site.place("once")
    server, process = site.life.process("once")
    server.hardware.apply(FaultInjected(gpu=site.uuid(index), kind="needs-reset"))
    site.sleep(45)

    assert site.run(f"cluster drain n2 --gpu {index} --dry-run").exit_code == 1
    progress = site.sign(f"cluster drain n2 --gpu {index} --wait 10s", exit_code=1)
    assert "is held by job once" in progress, progress
    assert "is still there" in progress, progress
    assert site.life.process("once")[1] is process
    assert site.alerts() == {"gpu-fault": "critical", "gpu-draining": "info"}

    server.hardware.finish(process)
    site.sign(f"cluster drain n2 --gpu {index} --reason ecc")
    site.sleep(5)
    assert site.alerts() == {"gpu-drained": "info"}
    listing = site.run("gpus n2")
    assert (listing.exit_code, "faulty" in listing.stdout) == (0, True), listing.output

    messages_count = len(server.chat)
    server.stop()
    server.start()
    for _ in range(100):
        conditions = server.agent._components.condition_monitor.conditions
        assert "gpu_fault" not in {condition.kind for condition in conditions}
        site.sleep(0.2)
    assert not [line for line in server.chat[messages_count:] if "reset" in line]

    assert "a fault remains on n2: GPU" in site.sign(f"cluster undrain n2 --gpu {index}")
    site.sleep(5)
    assert site.alerts() == {"gpu-fault": "critical"}


def drain_outlasts_restarts(folder):
    site = Site(folder)
    server = site.servers["n2"]
    site.sign("cluster drain n2 --gpu 0 --gpu 1")
    site.submit("pinned", "--node n2")

    for stop in (server.stop, server.kill, server.power_off):
        stop()
        server.start()
        site.sleep(20)
        assert not server.hardware.processes

    server.stop()
    refusal = site.sign("cluster undrain n2 --gpu 1", exit_code=2)
    assert site.uuid(1) in refusal, refusal
    assert "is unknown whether" in site.sign(f"cluster undrain n2 --gpu {site.uuid(1)}")
    server.start()
    site.sleep(20)
    assert site.place("pinned") == ("n2", 1)


def bad_gpu_changes_nothing(folder):
    site = Site(folder)
    other = site.uuid(0, "n1")
    for gpu in ("2", "-1", "", "0,1", "GPU-", other):
        error = site.sign(f"cluster drain n2 --gpu=0 --gpu={gpu}", exit_code=2)
        assert error.startswith(f"esnode: n2 has no GPU {gpu!r}; it has 0, 1."), error
        assert "has no GPU" in site.sign(f"cluster undrain n2 --gpu={gpu}", exit_code=2)
    assert "Name the NODE" in site.sign("cluster drain --gpu 0 --dry-run", exit_code=2)
    site.servers["n2"].stop()
    assert "cannot look up the GPUs of n2" in site.sign("cluster drain n2 --gpu 0", exit_code=2)

    assert not site.life.records


def budgeted(folder, seed=TWO_NODES, node="n1"):
    site = Site(folder, seed)
    operations.budget(site.life, node, 0.4, 0, "admin", 8)
    site.sleep(5)
    return site


def assert_one_slot_each(site, rack="r01"):
    site.sleep(20)
    servers = site.life.rack(rack)
    assert [node for _, node in site.slots(rack)] == [server.node_id for server in servers]
    for server in servers:
        assert site.text("power gate", server.name) == "open: enforcing"
    assert "grade A" in site.text("power status", servers[0].name)


def every_message_of_a_renaming_names_the_handover(folder):
    site = budgeted(folder)
    site.sign("cluster drain n2 --gpu 0 --reason ecc")
    site.submit("pinned", "--node n1", "n1")
    handover = "cluster recover n2 --powered-off --replace-with m2"
    site.sleep(30)  # until the job's draw is steady
    before = site.rack_draw_watts()

    refusal, joined = site.join_under_new_name("n2", "m2")

    assert site.rack_draw_watts() < 1.1 * before  # the machine counts under one name
    assert commands_in(refusal) == [handover]
    assert commands_in(joined) == ["power join m2", handover], joined
    assert handover in commands_in(site.sign("power join m2 --yes", exit_code=1))
    assert "add `--replace-with m2`" in site.text("power status")
    assert "--replace-with m2" in site.sign("cluster recover n2 --powered-off --dry-run")
    assert "GPU 0 of m2 stays drained (ecc)" in site.sign(f"{handover} --yes")
    assert_one_slot_each(site)
    assert "drained: ecc" in site.text("gpus m2")
    assert site.run("power status", "n2").exit_code == 0


def renaming_without_the_handover_takes_the_vacant_slot(folder):
    site = budgeted(folder)
    _, joined = site.join_under_new_name("n2", "m2")
    site.sign("cluster recover n2 --powered-off --yes")
    site.sleep(10)

    preview = site.life.sign(site.servers["n1"], "power join m2 --slot u03 --dry-run").output
    site.sign(f"{commands_in(joined)[0]} --yes")

    assert "Vacant slots keep their floors: u02" in " ".join(preview.split()), preview
    assert_one_slot_each(site)


def only_node_of_a_rack_is_renamed(folder):
    site = budgeted(folder, TWO_RACKS, "n3")
    refusal, _ = site.join_under_new_name("n3", "m3")

    # No member is left to take the old identity's watts, so the ledgers must be replaced.
    recovery = site.sign(f"{commands_in(refusal)[0]} --yes", exit_code=1)
    site.sign(f"{commands_in(recovery)[-1]} --yes")

    assert_one_slot_each(site, "r02")


def renaming_without_a_budget_moves_the_job_and_keeps_the_drain(folder):
    site = Site(folder)
    site.sign("cluster drain n2 --gpu 1 --reason ecc")
    site.submit("train", SAVING)
    refusal, _ = site.join_under_new_name("n2", "m2")

    site.sign(f"{commands_in(refusal)[0]} --yes")
    site.submit("first", "--node m2")
    site.submit("second", "--node m2")

    assert site.place("train")[0] != "n2"
    assert [process.name for process in site.servers["n2"].hardware.running] == ["first"]
    assert site.place("first") == ("n2", 0)


SCENARIOS = (
    job_moves_and_its_neighbour_stays,
    job_restarts_on_its_own_node,
    immovable_job_is_waited_for,
    drain_outlasts_restarts,
    bad_gpu_changes_nothing,
    every_message_of_a_renaming_names_the_handover,
    renaming_without_the_handover_takes_the_vacant_slot,
    only_node_of_a_rack_is_renamed,
    renaming_without_a_budget_moves_the_job_and_keeps_the_drain,
)

if __name__ == "__main__":
    run_and_exit(lambda folder, name: named(SCENARIOS, name)(folder))
