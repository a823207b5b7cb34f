"""Scenarios in which a node's usage must outlive the node.

They run the real agents and commands on a virtual clock, with the real intervals between copies.
Run this module in its own process, because it permanently replaces the clock, threads and network.
"""

import json
import shutil
import sys
from datetime import datetime

import pytest

from esnode.insights.accounting.copies import placement, sender
from esnode.insights.accounting.store import UsageStore
from esnode.insights.accounting.usage import Bucket, Consumer, NodeEnergy, Usage
from simulations.life import operations, sandbox, server
from simulations.life.cluster import Cluster
from simulations.life.network import PORT
from tests.simulation.entry_point import named, run_and_exit

TWO_NODES, TWO_RACKS = 42, 24
"""Each server has one GPU. With two racks, n1 and n2 are in r01, and n3 is in r02."""
NEW_YEAR_HOUR = int(datetime.fromisoformat("2027-01-01T00:00Z").timestamp() // 3600)
PAST = "--since 2026-12-01 --until 2027-01-10"
INTERVALS = {"UPDATE_SECONDS": sender.UPDATE_SECONDS, "CHECK_SECONDS": sender.CHECK_SECONDS}


class Site:
    """A cluster in which ada used n2's GPU, at 1 kW, in the 48 hours around the new year."""

    def __init__(self, folder, seed=TWO_RACKS):
        self.life = Cluster(seed, folder, lambda line: print(line, file=sys.__stdout__))
        vars(sender).update(INTERVALS)
        self.life.form()
        self.servers = self.life.servers
        self.servers["n2"].stop()
        hours = range(NEW_YEAR_HOUR - 24, NEW_YEAR_HOUR + 24)
        usage = Usage(3600, 3600, 3.6e6, unpriced_joules=3.6e6, unrated_joules=3.6e6)
        UsageStore(folder / "n2").add(
            {Bucket(hour, Consumer("slurm", "7", "train", "ada"), "USD"): usage for hour in hours},
            b'{"boot_id": "", "unix_seconds": 0, "marks": {}}',
            node_energy=dict.fromkeys(hours, NodeEnergy(2 * 3.6e6)),
        )
        self.servers["n2"].start()
        self.sleep(45)

    def sleep(self, seconds):
        self.life.loop.sleep(seconds)

    def run(self, command, node="n1", **options):
        return self.life.run(self.servers[node], command, **options)

    def sign(self, command):
        done = self.life.sign(self.servers["n1"], command)
        assert done.exit_code == 0, done.output
        return " ".join(done.output.split())

    def report(self, options, exit_code=0, node="n1"):
        done = self.run(f"report {options} --json", node)
        assert done.exit_code == exit_code, done.output
        return done.document

    def hours(self, options, **more):
        return {row["name"]: row["gpu_hours"] for row in self.report(options, **more)["rows"]}

    def holders(self, node):
        stored = json.loads((self.servers[node].folder / sender.FILE_NAME).read_text())["holders"]
        return {name for name, one in self.servers.items() if one.node_id.hex() in stored}

    def destroy(self, node):
        self.servers[node].power_off()
        self.life.destroyed[node] = self.servers.pop(node)
        self.sleep(15)

    def join(self, node, name):
        seed = f"--seed {self.servers['n1'].host}:{PORT}"
        token = self.run(f"cluster invite --rack r01 {seed}").stdout
        assert self.run(f"cluster join --name {name}", node, stdin=token).exit_code == 0
        vars(self.servers[node]).pop("node_id", None)


def replaced_node_stays_in_the_bill_at_the_clusters_prices(folder):
    site = Site(folder)
    lost = site.servers["n2"]
    site.destroy("n2")
    warning = site.run("report --by node").output
    assert "n2 did not answer (down); its usage is missing after 2027-01-15T09:00" in warning
    assert site.hours(f"--by user {PAST}") == {"ada": 48}

    preview = site.sign("cluster recover n2 --powered-off --yes")
    site.sign("config set --cluster gpu_price_per_hour=2 energy_price_per_kilowatt_hour=0.25")
    lost.hardware.reset()
    shutil.rmtree(lost.folder)
    site.servers["n2"] = lost
    site.join("n2", "n2")
    lost.start()
    site.sleep(25)

    assert "usage stays in the reports up to 2027-01-15T09:00" in preview, preview
    for node in site.servers:
        report = site.report("--by user --since 2026-12-01", node=node)
        (ada,) = (row for row in report["rows"] if row["name"] == "ada")
        assert (ada["gpu_hours"], ada["charge"], ada["cost"]) == (48, 96, 12)
        assert ada["nodes"] == [report["copies"][0]["name"]] != ["n2"]
    text = " ".join(site.run(f"report --by day {PAST}").output.split())
    assert "2026-12-31 24.00 - 48.00 USD 24.00 6.00 USD" in text, text
    assert "1/4 nodes drew 96.00 kWh, which cost 24.00 USD" in text, text
    assert "which is complete up to 2027-01-15T09:00" in text, text
    assert "Usage after that time is lost, because" in text, text
    assert "comes from a copy on" in site.run(f"report {PAST} --csv").output


def dead_node_loses_five_minutes_at_most_and_a_stopped_one_nothing(folder):
    site = Site(folder, TWO_NODES)
    lags = []
    for _ in range(30):
        site.sleep(10)
        (copy,) = site.life.loop.call(site.servers["n1"].agent._components.usage_holder.summaries)
        lags.append(sandbox.START_UNIX_SECONDS + site.life.now - copy.complete_until)
    assert 200 < max(lags) <= 300, lags

    own = site.hours("--by node")["n2"]
    site.servers["n2"].stop()
    site.sleep(1)
    assert site.hours("--by node", exit_code=1)["n2"] == pytest.approx(own, abs=1e-6)
    assert "lost" not in site.run("report --by node").output


def renamed_node_counts_once(folder):
    site = Site(folder)
    own = site.hours("--by node")["n2"]
    site.run("cluster leave --yes", "n2")
    site.sleep(3)
    assert site.hours("--by node")["n2"] == pytest.approx(own, abs=1e-6)
    assert site.report("--by node", node="n2")["copies"] == []

    (site.servers["n2"].folder / "identity").rename(folder / "identity.old")
    site.join("n2", "m2")
    site.sleep(5)
    assert site.hours(f"--by node {PAST}") == {"m2": 48}
    assert "because m2 has its file" in site.sign("cluster recover n2 --powered-off --yes")
    site.sleep(25)
    site.servers["n2"].kill()
    assert site.hours(f"--by node {PAST}") == {"m2": 48}


def emptied_file_hides_no_copy(folder):
    site = Site(folder)
    site.servers["n2"].stop()
    (site.servers["n2"].folder / "usage.sqlite3").write_bytes(b"")
    site.servers["n2"].start()
    site.sleep(25)
    assert site.hours(f"--by node {PAST}") == {"n2": 48}

    operations.damage_usage(site.life, "n2")
    assert site.hours(f"--by node {PAST}") == {"n2": 48}
    assert "n2: usage from 2027-01-15T09:01" in site.run("report").output


def recovery_warns_of_the_last_copy(folder):
    site = Site(folder)
    site.destroy("n2")
    site.sign("cluster recover n2 --powered-off --yes")
    site.sleep(25)
    assert len(list((site.servers["n1"].folder / "usage-copies").iterdir())) == 2
    site.destroy("n3")
    assert "warning" not in site.sign("cluster recover n3 --powered-off --dry-run")

    shutil.rmtree(site.servers["n1"].folder / "usage-copies")
    preview = site.sign("cluster recover n3 --powered-off --dry-run")

    assert "the usage of n3 will be missing from every report" in preview, preview
    assert "usage of n2, which left the cluster earlier. If the last copy is on n3" in preview


def holder_stays_for_an_hour_and_its_successor_gets_the_earlier_days(folder):
    placement.SILENT_SECONDS_MAX = 100  # an hour of four agents takes minutes to simulate
    site = Site(folder)
    site.life.add("n4", "r02")
    site.servers["n2"].stop()
    site.servers["n2"].start()
    sender.UPDATE_SECONDS = 20
    site.servers["n1"].power_off()
    site.sleep(80)
    assert site.holders("n2") == {"n1", "n3"}

    site.sleep(60)
    assert site.holders("n2") == {"n3", "n4"}
    site.servers["n2"].power_off()
    site.servers["n3"].power_off()
    assert site.hours(f"--by user {PAST}", exit_code=1, node="n4") == {"ada": 48}


def node_without_accounting_stores_nothing(folder):
    site = Site(folder, TWO_NODES)
    server._SETTINGS["enable_accounting"] = "false"
    site.life.add("n4", "r02")
    site.sleep(45)

    assert not list(site.servers["n4"].folder.glob("usage*"))
    assert site.holders("n2") == {"n1"}
    assert site.hours(f"--by user {PAST}", exit_code=1, node="n4") == {"ada": 48}


def consecutive_periods_add_up(folder):
    site = Site(folder, TWO_NODES)
    midnight = "2027-01-01T00:00+05:30"

    december = site.report(f"--by user --since 2026-12-01T00:00+05:30 --until {midnight}")
    january = site.report(f"--by user --since {midnight} --until 2027-01-10T00:00+05:30")

    assert december["until"] == january["since"] == "2026-12-31T18:00:00Z"
    assert (december["total"]["gpu_hours"], january["total"]["gpu_hours"]) == (18, 30)
    assert site.report("--since 30s --until now")["total"]["gpu_hours"] > 0
    empty = site.run("report --since 2027-01-01T00:10 --until 2027-01-01T00:50")
    assert (empty.exit_code, "The period is empty" in empty.error) == (2, True), empty.output


SCENARIOS = (
    consecutive_periods_add_up,
    replaced_node_stays_in_the_bill_at_the_clusters_prices,
    dead_node_loses_five_minutes_at_most_and_a_stopped_one_nothing,
    renamed_node_counts_once,
    emptied_file_hides_no_copy,
    recovery_warns_of_the_last_copy,
    holder_stays_for_an_hour_and_its_successor_gets_the_earlier_days,
    node_without_accounting_stores_nothing,
)

if __name__ == "__main__":
    run_and_exit(lambda folder, name: named(SCENARIOS, name)(folder))
