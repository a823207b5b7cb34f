"""Jobs with `--notify` send one message for each end that their user must know about.

The scenarios run the real agents and commands on a virtual clock. Run this module in its own
process, because it permanently replaces the clock, threads and network.
"""

import contextlib
import grp
import os
import re
from pathlib import Path

from simulations.life.cluster import Skip
from tests.simulation.entry_point import run_and_exit
from tests.simulation.wait_life import Lab

NOTIFY = "--notify --gpus 1"
DELIVERY_SECONDS = 70


def messages(lab):
    lab.life.loop.sleep(DELIVERY_SECONDS)
    found = [line for server in lab.life.servers.values() for line in server.chat]
    for server in lab.life.servers.values():
        server.chat.clear()
    return found


def only_ends_are_reported(lab):
    moved = lab.submit("n1", "moved", f"{NOTIFY} --preemptible --node n1 --node n2", seconds=10)
    assert lab.run("n1", "job migrate moved").exit_code == 0
    lab.submit("n3", "cancelled", "--notify")
    lab.submit("n3", "stopped", "--notify --preemptible")
    lab.end(lab.submit("n3", "quiet", ""), is_failure=True)
    lab.run("n1", "job cancel cancelled")
    lab.run("n1", "job stop stopped")
    assert messages(lab) == []

    lab.end(moved, is_failure=True)
    (message,) = messages(lab)
    assert re.fullmatch(r"moved of \S+ failed on n\d after 1 min \d+ s: .*code 1", message), message

    lab.submit("n3", "timed", "--notify --time 10s")
    lab.life.loop.sleep(45)
    (message,) = messages(lab)
    assert "time limit" in message, message
    assert "`esnode job resume timed`" in message, message


def sweep_is_one_message(lab):
    runs = [lab.submit("n1", f"run-{number}", "--notify --node n1") for number in range(8)]
    for run in runs:
        lab.end(run, is_failure=run == runs[-1])

    (message,) = messages(lab)
    assert re.match(r"8 jobs of \S+ ended on n1\. run-7 failed after ", message), message
    assert message.endswith("; 3 more succeeded"), message


def sweep_on_several_nodes_sends_its_failure_and_one_summary(lab):
    labels = [f"lr{number}" for number in range(5)]
    Path("runs").write_text("".join(f"true {label}\n" for label in labels))
    assert lab.run("n1", f"job submit {NOTIFY} --name lr --each runs").exit_code == 0
    lab.life.loop.sleep(10)
    nodes = set()

    def is_running(label):
        with contextlib.suppress(Skip):
            return lab.life.process(label)

    while labels:
        assert messages(lab) == []
        label = next(label for label in labels if is_running(label))
        labels.remove(label)
        server, process = lab.life.process(label)
        nodes.add(server.name)
        if label != "lr1":
            server.hardware.finish(process)
            continue
        server.hardware.fail(process)
        (message,) = messages(lab)
        assert re.match(r"lr-2 of \S+ failed on ", message), message

    (message,) = messages(lab)
    assert re.fullmatch(r"Sweep lr of \S+ has ended. Of its 5 jobs, 4 succeeded, 1 failed", message)
    assert len(nodes) > 1
    assert messages(lab) == []


def notice_survives_a_crash_and_an_outage_of_the_chat(lab):
    server = lab.life.servers["n1"]
    server.is_chat_down = True
    lab.end(lab.submit("n1", "train", "--notify --node n1"))
    assert messages(lab) == []
    server.kill()
    lab.life.start(server)
    assert messages(lab) == []

    server.is_chat_down = False
    (message,) = messages(lab)
    assert message.startswith("train of "), message
    server.kill()
    lab.life.start(server)
    assert messages(lab) == []


def alert_of_a_dead_node_names_its_jobs(lab):
    for server in lab.life.servers.values():
        server.stop()
        server.cluster_alerts = "on"
        lab.life.start(server)
    lab.life.loop.sleep(30)
    lab.submit("n1", "watched", "--notify --node n1")
    lab.submit("n1", "private", "--node n1", seconds=10)

    lab.life.servers["n1"].power_off()
    lab.life.loop.sleep(DELIVERY_SECONDS)

    text = "\n".join(messages(lab))
    assert "Affected jobs: watched of " in text, text
    assert "private" not in text, text


def usage_is_charged_to_an_account(lab):
    own_group = grp.getgrgid(os.getgid()).gr_name
    refusal = lab.run("n1", "job submit --account no-such-team -- true")
    assert refusal.exit_code != 0
    assert f"is not one of your Unix groups: {own_group}" in " ".join(refusal.output.split())

    lab.submit("n1", "default", "--gpus 1 --preemptible", seconds=10)
    lab.submit("n1", "stated", f"--gpus 1 --preemptible --account {own_group}", seconds=100)

    def row(by, kind):
        report = lab.run("n2", f"report --by {by} --json").document
        (found,) = (row for row in report["rows"] if row["kind"] == kind)
        return found

    account = row("account", "account")
    assert account["name"] == own_group
    assert account["gpu_hours"] > 190 / 3600
    assert abs(account["gpu_hours"] - row("user", "user")["gpu_hours"]) < 5 / 3600


if __name__ == "__main__":
    run_and_exit(lambda folder, name: globals()[name](Lab(folder)))
