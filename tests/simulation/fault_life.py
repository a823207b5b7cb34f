"""Scenarios with faults that must show in the status, the alerts or an exit code.

They run the real agents and commands on a virtual clock. Run this module in its own process,
because it permanently replaces the clock, threads and network.
"""

import json
import re
import shutil
from pathlib import Path

from cluster.base.ids import NodeId
from esnode.base.clock import unix_seconds
from simulations.life.draws import wall_watts
from tests.simulation.entry_point import run_and_exit
from tests.simulation.row_life import Row


def member(row, name):
    nodes = row.run("n1", "cluster status --json").document["nodes"]
    return next(node for node in nodes if node["name"] == name)


def clean_stop(row):
    stopped, killed = row.life.servers["n4"], row.life.servers["n2"]
    stopped.stop()
    killed.kill()
    row.wait(15)
    assert (member(row, "n4")["state"], member(row, "n4")["is_stopped"]) == ("failed", True)
    assert (member(row, "n2")["state"], member(row, "n2")["is_stopped"]) == ("failed", False)
    assert "4: 2 alive, 1 failed, 1 stopped" in row.run("n1", "cluster status").output
    assert "agent was stopped" in row.run("n1", "cluster alerts").output
    row.life.start(stopped)
    row.wait(5)
    assert not member(row, "n4")["is_stopped"]


def blocked_udp(row):
    row.run("n2", "job submit --name train --gpus 1 -- true")
    row.wait(5)
    row.life.network.udp_blocked.add(row.life.servers["n2"].host)
    row.wait(80)
    for node in ("n1", "n2"):
        for command in ("cluster status", "cluster alerts"):
            output = " ".join(row.run(node, command).output.split())
            assert "on TCP but not on UDP port 7947" in output
            assert "--powered-off" not in output
            assert "power feed" not in output
    assert [job["state"] for job in row.run("n1", "jobs --json").document["jobs"]] == ["running"]
    for command in (
        "power reset r01 --yes",
        "power reset r01 --powered-off n2 --yes",
        "power retire n2 --powered-off --yes",
        "power slot remove r01 u02 --yes",
        "power margin set r01 5% --yes",
        "cluster revoke n2",
    ):
        refusal = row.life.sign(row.life.servers["n1"], command)
        assert refusal.exit_code != 0
        assert "n2 is running and answers on TCP" in " ".join(refusal.output.split())
        assert "--powered-off" not in refusal.output
    row.life.servers["n2"].kill()
    row.wait(2)
    assert "critical: n2: is not responding" in row.run("n1", "cluster status").output
    assert "recover n2 --powered-off" in row.run("n1", "jobs --json").output


def cut_beside_dead_agent(row):
    row.load(1.0, "n2")
    row.wait(10)
    row.life.servers["n2"].kill()
    row.wait(15)
    cut = "power budget set r01 1.5kW --if-changed --wait"
    assert "present load   unknown" in row.sign("n1", f"{cut} 3s", exit_code=1).output
    assert "is already" in row.sign("n1", f"{cut} 3s", exit_code=1).output
    row.sign("n1", f"{cut} 0s")
    row.sign("n1", f"{cut} 3s --dry-run")
    row.wait(10)
    power = member(row, "n2")["power"]
    above_floor = power["cap_watts"]["value"] - 550
    for node in ("n1", "n3"):
        assert "W too much" in " ".join(row.run(node, "cluster alerts").output.split())
        assert "power  at least" in row.run(node, "cluster status").output
        rack = row.run(node, "cluster status --json").document["racks"][0]["power"]
        assert rack["stranded_watts"]["value"] >= above_floor
        assert rack["usable_watts"]["value"] == 0
    row.life.start(row.life.servers["n2"])
    row.sign("n1", f"{cut} 30s")


def capped_work_without_a_job(row):
    row.sign("n1", "power budget set r01 1.9kW")
    row.load(1.0, "n1", "n2")
    row.wait(20)
    assert not row.run("n1", "jobs --json").document["jobs"]
    for node in ("n1", "n3"):
        capped, idle = row.run(node, "cluster status --json").document["racks"]
        assert 0 < capped["verdict"]["worst_slowdown_ratio"] < 0.1
        assert idle["verdict"]["worst_slowdown_ratio"] is None
    assert "other GPU work on n" in " ".join(row.run("n1", "cluster status").output.split())


def expiring_key(row):
    command = f"cluster operator add ups --role curtail --ttl 20d --to {row.life.key_folder('ups')}"
    assert row.life.sign(row.life.servers["n1"], command).exit_code == 0
    assert "operator ups expires at" in row.run("n1", "cluster alerts").output


def pinned_job(row):
    row.run("n4", "job submit --name pinned --node n4 --gpus 1 -- true")
    row.wait(5)
    row.life.servers.pop("n4").power_off()
    row.wait(15)
    operator = row.life.servers["n1"]
    assert row.life.sign(operator, "job cancel pinned").exit_code == 3
    hidden = Path(".config").rename("hidden")
    without_key = row.run("n1", "job cancel pinned")
    hidden.rename(".config")
    assert without_key.exit_code == 3, without_key.output
    assert "is on n4, which is unreachable" in words(without_key)
    row.sign("n1", "cluster recover n4 --powered-off", exit_code=1)
    assert "is cancelled" in row.life.sign(operator, "job cancel pinned").output
    row.wait(3)
    assert "pinned" not in row.run("n3", "jobs").output
    job = listed_job(row, "pinned")
    assert (job["phase"], job["is_cancelled"], job["node_name"]) == ("ended", True, "n4")
    assert "was then cancelled" in words(row.run("n1", "job show pinned"))


def job_that_only_one_other_node_can_run(row):
    assert "unprotected" not in words(
        row.run("n1", "job submit --node n3 --node n4 --gpus 1 -- true")
    )
    row.life.servers.pop("n3").power_off()
    row.wait(15)

    submission = words(row.run("n1", "job submit --node n3 --node n4 --gpus 1 -- true"))

    assert re.search(r"the job is unprotected.* only n4 is known to be able to run it", submission)


def job_sent_to_its_only_node(row):
    submission = row.run("n1", "job submit --name pinned --node n4 --gpus 1 -- true")
    assert "the job is unprotected" in words(submission)
    row.wait(10)
    row.life.servers.pop("n4").power_off()
    row.wait(15)
    operator = row.life.servers["n1"]
    assert row.life.sign(operator, "job cancel pinned").exit_code != 0
    for node in ("n1", "n3"):
        shown = words(row.run(node, "job show pinned"))
        assert re.search(r"backup: unprotected: .*the job may run only on n4", shown)
        assert "cancel this job, and submit it to another node" in shown
    recovery = words(row.sign("n1", "cluster recover n4 --powered-off", exit_code=1))
    assert re.search(r"was NOT recovered: .*the job may run only on n4", recovery)
    assert "esnode job cancel" in recovery
    row.wait(3)
    job = listed_job(row, "pinned")
    assert f"esnode job cancel {job['id']}, then submit it to another node" in job["why"]
    assert "cluster recover" not in job["why"]
    listing = words(row.run("n3", "jobs"))
    assert "pinned" in listing
    assert "cluster recover" not in listing
    assert "state unreachable last node n4" in words(row.run("n1", "job show pinned"))
    for command in ("show", "explain"):
        output = words(row.run("n1", f"job {command} pinned"))
        assert f"esnode job cancel {job['id']}" in output
        assert "on that node" not in output
    record = json.loads(row.run("n1", "job show pinned --json").output)
    assert record["trouble"].startswith("the job's state is unknown; it was sent to n4: ")
    assert "is cancelled" in row.life.sign(operator, "job cancel pinned").output
    row.wait(3)
    assert "pinned" not in row.run("n3", "jobs").output
    assert "state cancelled last node n4" in words(row.run("n1", "job show pinned"))
    assert "was then cancelled" in words(row.run("n1", "job explain pinned"))
    record = json.loads(row.run("n1", "job show pinned --json").output)
    assert (record["phase"], record["state"], record["is_cancelled"]) == ("ended", "stopped", True)


def commands_after_a_removal(row):
    """A removed node affects only the commands that select one of its unreachable jobs."""
    operator = row.life.servers["n1"]

    def exit_code(command):
        return row.life.sign(operator, command).exit_code

    row.run("n1", "job submit --name pinned --node n4 --gpus 1 -- true")
    row.run("n1", "job submit --name local --node n1 -- true")
    row.wait(10)
    row.run("n1", "job stop local")
    row.life.servers.pop("n4").power_off()
    row.wait(15)
    row.sign("n1", "cluster recover n4 --powered-off", exit_code=1)
    row.wait(3)
    for command in ("job show", "job logs", "job explain", "why"):
        assert exit_code(f"{command} pinned") == 0, command
    assert exit_code("job show unknown") == 1
    assert exit_code("job resume l* --restart --dry-run") == 0
    assert exit_code("job resume * --restart --dry-run") == 3
    assert exit_code("job wait pinned") == 3

    assert exit_code("job cancel pinned") == 0
    row.wait(3)
    assert exit_code("job show pinned") == 0
    assert exit_code("job resume * --restart --dry-run") == 0
    wait = row.run("n1", "job wait pinned")
    assert (wait.exit_code, "no answer" in wait.output) == (1, False)


def recovery_after_a_revocation(row):
    """`cluster recover` still recovers the jobs of a node that is already removed."""
    row.run("n1", "job submit --name train --node n[3-4] --gpus 1 -- true")
    row.wait(10)
    node = listed_job(row, "train")["node_name"]
    row.life.servers.pop(node).power_off()
    row.wait(15)
    row.sign("n1", f"cluster revoke {node}")
    row.wait(3)
    recovery = f"cluster recover {node} --powered-off"
    for command in ("jobs", "job show train", "why train"):
        output = words(row.run("n1", command))
        assert recovery in output
        assert "is back" not in output  # a removed node cannot return

    row.sign("n1", recovery)

    row.until(lambda: listed_job(row, "train")["node_name"] != node)


def job_that_ends_while_its_agent_is_down(row):
    """The job is charged for the time that it ran, and its energy is shown as a lower bound."""
    server = row.life.servers["n1"]
    row.run("n1", "job submit --name train --node n1 --gpus 1 -- true")
    row.until(lambda: bool(server.hardware.running))
    (process,) = server.hardware.running
    row.wait(8)
    server.kill()
    row.wait(process.started_seconds + 20 - row.life.loop.now())
    server.hardware.finish(process)
    process.ended_unix_seconds = unix_seconds()
    row.wait(21)  # the outage must exceed 30 s to count as a gap in the readings
    row.life.start(server)
    row.wait(10)

    rows = row.run("n1", "report --by job --json").document["rows"]
    seconds = 3600 * sum(usage["gpu_hours"] for usage in rows if usage["name"] == "train")
    assert abs(seconds - 20) <= 1, seconds
    report = row.run("n1", "report").output
    (line,) = (line for line in report.splitlines() if line.startswith("train"))
    assert ">=" in line


def job_that_waits_for_a_failed_node(row):
    row.run("n1", "job submit --name first --node n4 --gpus 1 -- true")
    row.wait(10)
    row.run("n1", "job submit --name second --node n4 --gpus 1 -- true")
    row.wait(5)
    assert "allocated" in listed_job(row, "second")["why"]

    row.life.servers.pop("n4").power_off()

    for seconds in (15, 120):  # before and after the next search for a node
        row.wait(seconds)
        assert re.search(r"n4: .*down", listed_job(row, "second")["why"])

    removed_id = NodeId.parse(member(row, "n4")["id"])
    for node, option in (("n3", "--dry-run"), ("n1", "--powered-off")):
        recovery = words(row.sign(node, f"cluster recover n4 {option}", exit_code=1))
        assert re.search(r"job second .* is queued on n1 and may run only on n4", recovery)
    survivor = row.life.servers["n1"]
    survivor.stop()
    row.life.start(survivor)
    row.wait(5)
    row.until(lambda: "node n4 was removed" in listed_job(row, "second")["why"])
    assert survivor.agent.migration.peers.name_of(removed_id) == "n4"

    row.life.servers["n2"].kill()
    row.life.servers["n3"].kill()
    assert "no peer has confirmed the stop" in words(row.run("n1", "job cancel second"))


def recovered_jobs(row):
    row.run("n4", "job submit --name once --gpus 1 -- true")
    row.wait(5)
    (job,) = json.loads(row.run("n1", "jobs --json").output)["jobs"]
    row.life.servers.pop(job["node_name"]).power_off()
    row.wait(15)
    survivor = min(row.life.servers)
    row.sign(survivor, f"cluster recover {job['node_name']} --powered-off")
    for _ in range(8):  # until the backups have closed
        row.wait(4)
        output = row.run(survivor, "jobs").output
        assert "unreachable" not in output
        assert "jobs of" not in output


def words(outcome):
    return " ".join(outcome.output.split())


def listed_job(row, name):
    jobs = row.run("n1", "jobs --all --json").document["jobs"]
    return next(job for job in jobs if job["name"] == name)


def stopped_job_of_a_removed_node(row):
    """A node is drained while it holds a stopped job.

    The drain names that job, and suggests a command that moves it to another node.
    """
    row.sign("n1", "cluster drain n[1-3]")
    row.run("n4", "job submit --name once --gpus 1 -- true")
    row.wait(5)
    row.sign("n1", "cluster undrain n[1-3]")
    assert "esnode job stop" in row.sign("n1", "cluster drain n4 --wait 5s", exit_code=1).output
    row.run("n4", "job stop once")
    row.wait(5)
    for node in ("n1", "n4"):
        for options in ("", "--dry-run"):
            output = words(row.sign(node, f"cluster drain n4 {options}"))
            assert "stopped) stays on n4, with a backup on n" in output
            assert "no jobs" not in output
            assert "Safe to unplug." not in output
    assert row.life.sign(row.life.servers["n1"], "job resume --restart once").exit_code == 0
    assert (
        "n4 is drained: no jobs or migrations remain" in row.sign("n1", "cluster drain n4").output
    )
    assert listed_job(row, "once")["node_name"] != "n4"
    row.wait(3)
    assert "Safe to unplug." in row.run("n1", "cluster drain n4 --dry-run").output
    refusal = row.sign("n1", "cluster recover n4 --powered-off", exit_code=1)
    assert "power it off, and run this command again" in words(refusal)

    row.life.servers.pop("n4").power_off()
    row.wait(15)
    recovery = words(row.sign("n1", "cluster recover n4 --powered-off"))
    assert "no queued, running or stopped job is known" in recovery
    assert listed_job(row, "once")["state"] == "running"
    assert re.search(
        r"(?m)^\d{4}-\S+Z  record 1 by operator '", row.run("n1", "cluster log").output
    )


def variables_leave_every_node(row):
    """The job's node, the node that sent it there and the backup's holder all delete a value."""

    def nodes_with_value():
        return {
            name
            for name, server in row.life.servers.items()
            for path in server.folder.rglob("*")
            if path.is_file() and b"s3cr3t" in path.read_bytes()
        }

    row.run("n1", "job submit --name train --node n[3-4] --env SLACK_URL=s3cr3t -- true")
    row.wait(20)
    assert len(nodes_with_value()) == 3, nodes_with_value()

    row.run("n1", "job cancel train")
    row.until(lambda: not nodes_with_value(), seconds=150)


def stopped_jobs_of_a_dead_node(row):
    """A node that holds stopped jobs dies, and an operator recovers its jobs on another node.

    A recovered job stays stopped until it is resumed. If the old node returns, it gives the job up.
    """
    row.sign("n1", "cluster drain n[1-3]")
    row.run("n4", "job submit --name once --gpus 1 -- true")
    row.run("n4", "job submit --name pinned --node n4 -- true")
    row.wait(5)
    assert "warning" not in row.run("n4", "job stop once pinned").output
    row.wait(5)
    # Although its peers are drained.
    assert re.search(r"backup +on n[12]", row.run("n4", "job show once").output)
    row.sign("n1", "cluster undrain n[1-3]")
    row.wait(30)
    assert re.search(r"backup +on n[12]", row.run("n4", "job show once").output)
    drain = words(row.sign("n1", "cluster drain n4 --dry-run"))
    assert "stopped) exists only on n4" in drain
    assert "needs `--restart`" in drain
    assert "stopped) stays on n4, with a backup on n" in drain

    dead = row.life.servers.pop("n4")
    dead.power_off()
    row.wait(40)
    assert "once" not in row.run("n1", "jobs").output
    assert listed_job(row, "once")["stopped_state"] == "stopped"
    assert "last known: stopped" in words(row.run("n3", "job show once"))
    recovery = words(row.sign("n1", "cluster recover n4 --powered-off", exit_code=1))
    assert re.search(r"job once \(\S+ \S+ is on n[12], stopped. To start it over", recovery)
    assert "was NOT recovered: the job may run only on n4" in recovery
    assert "MISSING" not in recovery

    row.life.servers["n4"] = dead
    row.life.start(dead)
    row.wait(20)
    assert listed_job(row, "once")["state"] == "stopped"
    (old_copy,) = (job for job in dead.agent.work.job_table if job.name == "once")
    assert not old_copy.is_resumable
    assert re.search(r"backup +on n", row.run("n1", "job show once").output)
    assert "not idempotent" in words(row.life.sign(row.life.servers["n1"], "job resume once"))
    assert row.life.sign(row.life.servers["n1"], "job resume --restart once").exit_code == 0
    row.until(lambda: listed_job(row, "once")["state"] == "running")


def job_of_a_dead_node(row):
    """After a node dies, `job show` still finds its job, because a peer has a backup of the job's
    record.

    `esnode report` also distinguishes removed nodes from nodes that do not answer.
    """
    row.sign("n1", "cluster drain n[1-3]")
    row.run("n1", "job submit --name far --gpus 1 -- true")
    row.run("n4", "job submit --name pinned --node n4 --gpus 1 -- true")
    row.wait(10)
    row.sign("n1", "cluster undrain n[1-3]")
    row.wait(15)
    states = {name: listed_job(row, name)["state"] for name in ("far", "pinned")}
    row.life.servers.pop("n4").power_off()
    row.wait(15)
    on_dead_node = [name for name in ("far", "pinned") if listed_job(row, name)["state"] == "held"]
    assert on_dead_node == ["far", "pinned"]
    for name, backup in (("far", "a peer has its spec"), ("pinned", "unprotected")):
        shown = row.run("n3", f"job show {name}")
        assert shown.exit_code == 3
        assert re.search(rf"known: {states[name]}, \d+ s ago.* backup: {backup}", words(shown))

    row.sign("n1", "cluster recover n4 --powered-off", exit_code=1)
    row.wait(5)
    report = words(row.run("n1", "report"))
    assert "The usage of n4 comes from a copy on n1" in report
    assert "did not answer" not in report


def larger_replacement(row):
    row.life.servers.pop("n4").power_off()
    row.life._gpus_count += 2
    row.life.add("n5", "r02")
    row.wait(15)
    output = row.sign(
        "n1", "cluster recover n4 --powered-off --replace-with n5", exit_code=1
    ).output
    row.sign("n3", " ".join(output.split()).rpartition("`esnode ")[2].partition("`")[0])
    row.until(lambda: row.run("n5", "power status").exit_code == 0)


def recovery_just_after_a_stop(row):
    """`cluster recover` works for a node that was switched off only seconds ago.

    The node is then replaced by one that draws more at its lowest power limits.
    """

    def said(node, command):
        return " ".join(row.sign(node, command).output.split())

    row.wait(5)
    row.life.servers["n4"].stop()
    row.life.servers.pop("n4").power_off()
    row.until(lambda: member(row, "n4")["state"] == "failed")
    row.sign("n3", "cluster recover n4 --powered-off")
    status = row.run("n3", "power status").output
    assert "1/1 nodes reporting" in status
    assert "NOT enforced" not in status
    row.until(lambda: row.life.is_current(row.life.servers["n1"]))
    assert "NOT enforced" not in row.run("n1", "cluster status").output

    row.life._gpus_count += 2
    row.life.add("n5", "r02")
    row.wait(15)
    assert said("n3", "power join n5 --slot u02").count("floor") == 3  # the join, and one warning
    row.wait(5)
    preview = said("n3", "power budget set r02 4.1kW --dry-run")
    assert preview.count("esnode power slot set") == 1
    assert "n5 needs a floor of" in row.run("n3", "power explain n5").output


def restored_state(row, has_traded=True):
    server = row.life.servers["n2"]
    row.sign("n1", "power budget set r01 1.7kW" if has_traded else "power budget remove r01")
    for name in ("first", "second"):
        row.run("n2", f"job submit --name {name} --node n2 --gpus 1 -- true")
    row.wait(15)
    shutil.copytree(server.folder, "copy", ignore=shutil.ignore_patterns("*.sock"))
    for name in ("first", "second"):
        server.hardware.end(row.life.process(name)[1], "exited")
        row.wait(10)
    row.load(1.0, "n1")
    row.wait(25)
    server.power_off()
    shutil.rmtree(server.folder)
    shutil.move("copy", server.folder)
    row.life.start(server)
    row.wait(30)
    (job,) = row.run("n1", "jobs --json").document["jobs"]
    assert (job["state"], "old copy" in job["why"]) == ("queued", True)
    if has_traded:
        alerts = row.run("n3", "cluster alerts")
        assert (alerts.exit_code, "old copy" in alerts.output) == (1, True)
        row.sign("n1", "power reset r01")
        row.until(lambda: row.run("n2", "power status").exit_code == 0)


def restored_state_without_budget(row):
    restored_state(row, has_traded=False)


def slurm_power_saving(row):
    """A node is shut down while idle and resumed later, as slurm.md describes for Slurm's power
    saving.
    """

    def suspend():
        server.stop()
        server.power_off()
        row.load(1.0, "n1")
        row.wait(40)
        assert member(row, "n2")["state"] == "failed"
        assert "blocked" in row.run("n1", "power status").output
        assert "cluster recover" not in row.run("n1", "cluster alerts").output
        (rack,) = row.run("n1", "power status --json").document["currencies"]
        assert rack["grade"] in "AB"
        return rack["stranded_watts"], row.limit("n1")

    def resume():
        row.life.start(server)
        row.until(lambda: row.run("n2", "power status --json").document["gate"]["is_open"])
        row.wait(20)
        assert wall_watts(map(row.limit, ("n1", "n2"))) <= 1600

    server = row.life.servers["n2"]
    row.sign("n1", "power budget set r01 1.6kW")
    row.wait(10)
    blocked, limit = suspend()  # in an idle rack, so the node keeps its share
    resume()
    assert row.limit("n1") > limit + 100  # as with SuspendExcNodes
    less_blocked, higher_limit = suspend()  # beside a busy peer
    assert (less_blocked < blocked - 100, higher_limit > limit + 100) == (True, True)
    resume()
    row.load(1.0, "n2")
    row.until(lambda: abs(row.limit("n2") - limit) < 30)


def drained_host_list(row):
    def drained():
        row.wait(5)
        return [name for name in row.life.servers if "drained" in member(row, name)["flags"]]

    row.sign("n1", "cluster drain n[3-5]", exit_code=2)
    row.sign("n1", "cluster drain n[3-", exit_code=2)
    assert len(row.run("n1", "cluster drain n[2-3] --dry-run --json").document["nodes"]) == 2
    assert drained() == []
    row.sign("n1", "cluster drain n[2-3],n2")
    assert drained() == ["n2", "n3"]
    row.sign("n1", "cluster undrain n[2-3]")
    assert drained() == []


def job_that_starts_capped(row):
    row.sign("n1", "power budget set r01 1.3kW")
    row.run("n1", "job submit --name train --node n2 --gpus 1 -- true")
    row.wait(15)
    assert re.search(r"(?s)train .* ~\d+%.*assumed demand", row.run("n3", "jobs").output)
    assert "job train placed" in row.run("n1", "cluster events --since 1h").output
    row.sign("n1", "power budget set r01 4kW")
    row.wait(15)
    assert "~" not in row.run("n3", "jobs").output


def restart_just_after_a_limit_is_met(row):
    server = row.life.servers["n1"]
    row.load(1.0, "n1", "n2")
    row.wait(15)
    signed_at = row.life.now
    row.sign("n1", "power limit add r01 --to 1.5kW --for 1h --reason grid")
    row.wait(1.5)  # one more sample, but no periodic write
    killed_after_seconds = row.life.now - signed_at

    server.kill()
    row.life.start(server)
    row.wait(25)

    (path,) = server.folder.glob("power/limits/*.json")
    assert json.loads(path.read_bytes())["enforced_after_seconds"] <= killed_after_seconds


def restart_with_a_low_reserve(row):
    server = row.life.servers["n1"]
    settings = server.settings() | {"power_rest_watts": "10"}
    server.settings = lambda: settings
    server.stop()
    row.life.start(server)
    row.wait(5)


def floor_above_a_low_reserve(row):
    """A node's meter shows that its fans and CPUs draw more than the watts that are set aside for
    them.

    No command may then advise lowering the minimum watts that the budget gives this node.
    """
    restart_with_a_low_reserve(row)
    row.until(lambda: "reserve_too_low" in row.run("n2", "status").output)

    explained = words(row.run("n2", "power explain n1"))
    assert "do not lower" in explained
    assert "--floor" not in explained
    assert "u01 --floor" not in words(row.sign("n1", "power budget set r01 3.9kW --dry-run"))
    (rack, _) = row.run("n1", "cluster status --json").document["racks"]
    assert rack["power"]["headroom_watts"]["estimated"]


def budget_with_a_low_reserve(row):
    """Set aside far too few watts for the fans and CPUs of n1.

    Also lower the minimum watts that the budget gives n1 to match.
    """
    restart_with_a_low_reserve(row)
    row.sign("n1", "power slot set r01 u01 --floor 230W")
    row.wait(5)


def draw_below_the_meter(row):
    """The agent assumes far less draw for a node's fans and CPUs than the node's meter shows.

    `power status` must then mark the node's draw as an estimate, and say that the meter shows more.
    """
    budget_with_a_low_reserve(row)

    for node in ("n1", "n2"):
        status = words(row.run(node, "power status"))
        assert "grade B" in status
        assert "not measured, and possibly much less" in status
        assert "at most this; a node's meter shows more" in status
        assert re.search(r"draw ~.* u01 n1 ~\d+W .* u02 n2 \d+W", status)
    assert "draws ~" in words(row.run("n1", "power status"))
    assert "The node's meter shows more" in words(row.run("n1", "power explain n1"))
    assert re.search(r"r01 \S+ ~", words(row.run("n3", "cluster status")))
    cluster = words(row.run("n1", "cluster status"))
    assert re.search(r"r01 \S+ ~\S+W (\S+ ){4}<=\S+W ", cluster)
    assert re.search(r"at most \S+ kW usable, \S+ k?W reserved", cluster)
    assert re.search(r"at most \S+ kW usable", words(row.run("n1", "status")))
    preview = words(row.sign("n1", "power budget set r01 4kW --peak 5kW --dry-run"))
    assert "no node or rack meter" not in preview

    tracker = row.life.servers["n1"].agent.power.deps.demand_estimator.tracker
    row.until(lambda: tracker.unconfirmed_watts is None, seconds=660)
    row.until(lambda: "grade A" in row.run("n2", "power status").output)


def floor_below_a_raised_reserve(row):
    """An agent learns from its meter that its fans and CPUs draw more than was configured.

    If the node then cannot meet a low cap, the status must not blame its hardware for ignoring
    limits.
    """
    budget_with_a_low_reserve(row)
    row.load(1.0, "n1", "n2")
    row.until(lambda: "raised by the node's meter" in words(row.run("n1", "power explain n1")), 660)
    row.wait(10)
    (rack,) = row.run("n1", "power status --json").document["currencies"]
    limit = f"power limit add r01 --to {rack['floors_watts'] + 150}W --for 1h --reason grid"
    assert "n1 needs more than its floor" in words(row.sign("n1", limit, exit_code=1))
    row.until(lambda: "refusing" in row.run("n2", "power status").output)

    for node in ("n1", "n2"):
        for command in ("power status", "power explain n1"):
            output = words(row.run(node, command))
            assert "hardware rejects" not in output
            assert re.search(r"raise (the|its) floor", output)
    assert "by the power budget under a temporary limit" in words(row.run("n2", "power status"))

    # The reserve still moves with the meter, so the suggested floor must leave some room.
    status = row.run("n1", "power status --json").document
    (command,) = re.findall(r"`esnode (power slot set .*?)`", status["gate"]["reason"])
    assert command in words(row.run("n1", "power explain n1"))
    assert int(re.findall(r"(\d+)W", command)[0]) > 1.02 * status["cap"]["lowest_watts"]
    row.sign("n1", f"power limit cancel {status['currencies'][0]['limit']['id']}")
    row.wait(10)
    row.sign("n1", command)
    row.until(lambda: row.run("n1", "power status").exit_code == 0)


def last_peer_removed(row):
    """When all other nodes have been removed, the last node has no peer to connect to.

    That must not raise an alert.
    """
    for name in ("n2", "n3", "n4"):
        row.life.servers.pop(name).power_off()
    row.wait(90)
    assert "no-stream" in row.run("n1", "cluster alerts --json").output

    row.life.sign(row.life.servers["n1"], "cluster recover n2 n3 n4 --powered-off --yes")
    row.wait(10)

    assert len(row.run("n1", "cluster status --json").document["nodes"]) == 1
    assert "no-stream" not in row.run("n1", "cluster alerts --json").output


def first_budget(row):
    """While nodes apply a rack's first budget, their earlier, higher GPU limits do not count as an
    emergency.
    """
    for name in ("n5", "n6"):
        row.life.add(name, "r03")
    row.wait(8)
    row.sign("n5", "power budget set r03 1.9kW --wait 0s")

    seen = set()
    for _ in range(10):
        for node in ("n5", "n1"):
            warnings = row.run(node, "cluster status --json").document["warnings"]
            seen |= {(warning["code"], warning["severity"]) for warning in warnings}
        row.wait(0.4)

    assert ("rack-unprotected", "warning") in seen
    assert [code for code, severity in seen if severity == "critical"] == []


def recovery_seen_from_another_rack(row):
    """An operator removes a node with `cluster recover`, seconds after its last gossip message.

    Nodes of another rack must not count it as still running.
    """
    row.sign("n1", "power budget set row:a 3.2kW --racks r01,r02")
    row.wait(5)
    row.life.servers.pop("n4").power_off()
    row.wait(4)
    row.sign("n3", "cluster recover n4 --powered-off")

    for _ in range(5):
        domain = row.domain("n1")
        assert domain["grade"] != "C", domain["grade_reason"]
        row.wait(1)


if __name__ == "__main__":
    run_and_exit(lambda folder, name: globals()[name](Row(folder)))
