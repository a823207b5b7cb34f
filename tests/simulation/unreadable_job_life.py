"""One node of a cluster is rolled back, and cannot read a record of one of its jobs.

The scenarios run the real agents and commands on a virtual clock. Run this module in its own
process, because it permanently replaces the clock, threads and network.
"""

from simulations.life import operations
from tests.simulation.entry_point import named, run_and_exit
from tests.simulation.wait_life import Lab
from tests.support.builders.later_records import (
    append_records,
    later_record,
    stored_records,
    upgrade_again,
)

REASON = "a later release wrote a record that this agent cannot read; upgrade the agent"


def restart(lab, name, edit):
    server = lab.life.servers[name]
    server.stop()
    edit(server.folder)
    lab.life.start(server)
    lab.life.loop.sleep(40)


def roll_back(lab, name, job, epoch=1):
    restart(lab, name, lambda folder: append_records(folder, later_record(job, epoch)))


def recover(lab, name):
    lab.life.servers[name].power_off()
    lab.life.loop.sleep(40)
    lab.life.sign(lab.life.servers["n1"], f"cluster recover {name} --powered-off --yes")
    lab.life.loop.sleep(40)


def states(lab):
    jobs = lab.run("n1", "jobs --all --json").document["jobs"]
    return {job["name"]: (job["node_name"], job["state"]) for job in jobs}


def records_of(lab, name, job):
    return [data for data in stored_records(lab.life.servers[name].folder) if job.encode() in data]


def words(lab, command):
    return " ".join(lab.run("n1", command).output.split())


def running_job(lab):
    """Users see the reason, nothing changes the job, and its successor waits for the upgrade."""
    job = lab.submit("n2", "train", "--preemptible --node n2 --node n3")
    lab.submit("n1", "next", f"--after {job}")
    roll_back(lab, "n2", job)
    before = records_of(lab, "n2", job)
    lab.submit("n2", "other", "--gpus 0 --node n2")

    for command in "jobs", "job show train", "why train":
        assert "a later release wrote a record" in words(lab, command), words(lab, command)
    assert "which is unreadable" in words(lab, "job show next")
    for command in "stop train", "resume train", "update train --mem 1G", "migrate train --to n3":
        done = lab.run("n1", f"job {command}")
        assert (done.exit_code, "upgrade" in done.output) == (1, True), done.output
    lab.run("n1", "job explain train")
    lab.life.loop.sleep(120)
    assert states(lab) == {
        "train": ("n2", "unreadable"),
        "next": ("n1", "queued"),
        "other": ("n2", "running"),
    }
    assert records_of(lab, "n2", job) == before

    restart(lab, "n2", upgrade_again)
    assert states(lab)["train"] == ("n2", "running")
    lab.end(job)
    lab.life.loop.sleep(30)
    assert states(lab)["next"][1] == "running"


def cancelled_job(lab):
    """The peers' backups of a cancelled job are closed, so a recovery does not start it."""
    job = lab.submit("n2", "train", "--preemptible --node n2 --node n3")
    roll_back(lab, "n2", job)

    assert lab.run("n1", "job cancel train").exit_code == 0
    lab.life.loop.sleep(10)
    recover(lab, "n2")

    assert "train" not in states(lab), states(lab)


def job_that_may_have_moved(lab):
    """A record with a higher epoch may be a transfer, so a cancellation here could miss the job."""
    job = lab.submit("n2", "train", "--node n2")
    lab.run("n2", "job stop train")
    lab.life.loop.sleep(10)
    roll_back(lab, "n2", job, epoch=2)
    stranger = "01jd0000000000000000000000"
    roll_back(lab, "n2", stranger)

    for job_id in job, stranger:
        assert REASON in words(lab, f"job show {job_id}")
        assert lab.run("n1", f"job cancel {job_id}").exit_code == 1
        assert lab.run("n1", f"job explain {job_id}").output
    assert set(states(lab).values()) == {("n2", "unreadable")}


def return_to_a_node_that_cannot_read_the_job(lab):
    """The job's earlier node neither takes nor declines it, and the job goes on where it is."""
    job = lab.submit("n2", "train", "--preemptible --node n2 --node n3")
    assert lab.run("n1", "job migrate train --to n3").exit_code == 0
    roll_back(lab, "n2", job, epoch=2)
    before = records_of(lab, "n2", job)

    refused = lab.run("n1", "job migrate train --to n2")
    assert (refused.exit_code, "destination" in refused.output) == (1, True), refused.output
    lab.life.loop.sleep(60)

    assert states(lab)["train"] == ("n3", "running")
    assert records_of(lab, "n2", job) == before
    assert lab.run("n1", "job cancel train").exit_code == 0


def recovered_job(lab):
    """The job's backup stays valid, and a recovery of the node starts the job once."""
    job = lab.submit("n2", "train", "--preemptible --node n2 --node n3")
    roll_back(lab, "n2", job)

    recover(lab, "n2")

    assert states(lab)["train"] == ("n3", "running")


def recovery_of_a_node_that_still_runs(lab):
    """The node cannot record that it has lost the job, but it kills its copy."""
    job = lab.submit("n2", "train", "--preemptible --node n2 --node n3")
    roll_back(lab, "n2", job)
    operations.isolate(lab.life, "n2")
    lab.life.loop.sleep(40)
    lab.life.sign(lab.life.servers["n1"], "cluster recover n2 --powered-off --yes")
    assert lab.life.servers["n2"].hardware.running

    operations.heal(lab.life)
    lab.life.loop.sleep(90)

    assert not lab.life.servers["n2"].hardware.running
    assert states(lab)["train"] == ("n3", "running")


SCENARIOS = (
    recovery_of_a_node_that_still_runs,
    running_job,
    cancelled_job,
    recovered_job,
    job_that_may_have_moved,
    return_to_a_node_that_cannot_read_the_job,
)

if __name__ == "__main__":
    run_and_exit(lambda folder, name: named(SCENARIOS, name)(Lab(folder)))
