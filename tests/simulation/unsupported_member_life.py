"""A member that runs a release before 0.13.0 gets no jobs until it is upgraded.

The scenario runs the real agents and commands on a virtual clock. Run this module in its own
process, because it permanently replaces the clock, threads and network.
"""

from tests.simulation.entry_point import run_and_exit
from tests.simulation.wait_life import Lab

REASON = "is older than 0.13.0"


def restart_as(lab, name, version):
    server = lab.life.servers[name]
    server.stop()
    server.old_version = version
    lab.life.start(server)
    lab.life.loop.sleep(40)


def states(lab):
    jobs = lab.run("n1", "jobs --json").document["jobs"]
    return {job["name"]: (job["node_name"], job["state"]) for job in jobs}


def jobs_wait_for_the_upgrade(lab):
    restart_as(lab, "n2", "0.12.0")
    lab.submit("n1", "placed", "--node n2", seconds=40)
    lab.submit("n1", "moved", "--preemptible --node n1 --node n2")

    assert states(lab) == {"placed": ("n1", "queued"), "moved": ("n1", "running")}
    why = lab.run("n1", "why placed")
    assert REASON in " ".join(why.stdout.split()), why.output
    migration = lab.run("n1", "job migrate moved --to n2")
    assert migration.exit_code != 0, migration.output
    assert REASON in " ".join(migration.output.split()), migration.output

    restart_as(lab, "n2", "0.13.0")
    lab.life.loop.sleep(40)

    assert states(lab)["placed"] == ("n2", "running")


if __name__ == "__main__":
    run_and_exit(lambda folder: jobs_wait_for_the_upgrade(Lab(folder)))
