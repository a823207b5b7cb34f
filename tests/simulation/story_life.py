"""The commands tell a job's whole story, through moves and outages.

The scenarios run the real agents and commands on a virtual clock. Run this module in its own
process, because it permanently replaces the clock, threads and network.
"""

import re

from tests.simulation.entry_point import run_and_exit
from tests.simulation.wait_life import Lab


def listed(lab, node, options=""):
    jobs = lab.run(node, f"jobs --all {options} --json").document["jobs"]
    return {job["name"]: job for job in jobs}


def moves_add_up_and_say_why(lab):
    job = lab.submit("n1", "train", "--gpus 1 --preemptible --node n1 --node n2", seconds=110)
    assert lab.run("n1", "job migrate train").exit_code == 0
    lab.life.loop.sleep(45)
    assert lab.run("n1", f"cluster drain {listed(lab, 'n3')['train']['node_name']}").exit_code == 0
    lab.life.loop.sleep(20)
    lab.end(job)

    row = listed(lab, "n3")["train"]
    assert row["attempt"] == 3
    assert 175 <= row["run_seconds"] <= 200, row
    assert re.search(r"run time +(2|3) min", lab.run("n3", "job show train").output)
    events = lab.run("n3", "cluster events --job train").output
    first, second = re.findall(r"moved +to n\d: (.*)", events)
    assert first.startswith("moved by"), events
    assert second.startswith("drain"), events


def silent_node_keeps_its_jobs_states(lab):
    lab.end(lab.submit("n1", "crashed", "--node n1"), is_failure=True)
    lab.submit("n1", "running", "--node n1", seconds=10)
    lab.life.servers["n1"].stop()
    lab.life.loop.sleep(30)

    jobs = listed(lab, "n2")
    assert {name: job["last_state"] for name, job in jobs.items()} == {
        "crashed": "failed",
        "running": "running",
    }
    assert list(listed(lab, "n2", "--state failed")) == ["crashed"]
    assert len(listed(lab, "n2", "--state unreachable")) == 2
    assert "last known state: failed" in lab.run("n2", "why crashed").output
    assert "last known: running" in lab.run("n2", "job show running").output


if __name__ == "__main__":
    run_and_exit(lambda folder, name: globals()[name](Lab(folder)))
