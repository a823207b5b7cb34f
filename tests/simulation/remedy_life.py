"""Puts agents into a bad state, runs the remedy that they print, and checks that it works.

It runs the real agents and commands on a virtual clock. Run this module in its own process, because
it permanently replaces the clock, threads and network. Each scenario is named after the command
that it tests.
"""

import base64
import json
import re
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

from cluster.base.files import ISSUER_KEY
from esnode.base.clock import unix_seconds
from esnode.client import AgentRefused, request_document, socket_endpoint
from esnode.control.schedulers.kubernetes.invites import expiring_invite
from esnode.sdk.alerts import standalone_alerts
from simulations.life import operations, sandbox
from simulations.life.cluster import ADMIN
from tests.simulation.entry_point import run_and_exit
from tests.simulation.operator_life import BusySite
from tests.simulation.wiring_life import WiredRack
from tests.support.harness.views.suggested_commands import printed_command


def shown(site, view, node="n1"):
    return " ".join(site.run(node, view).output.split())


def wait_for(site, is_done):
    for _ in range(40):
        if is_done():
            return
        site.wait(3)
    raise AssertionError("the state was not reached")


def type_in(site, command, node="n1"):
    """Run a command as it was printed, adding only `--yes` and the location of the key."""
    if not command.startswith(("control", "release", "job", "cluster join", "cluster init")):
        site.until(lambda: site.life.is_current(site.life.servers[node]))
        if "--yes" in site.run(node, f"{command} --help").output:
            command += " --yes"
        outcome = site.life.sign(site.life.servers[node], command)
    else:
        outcome = site.run(node, command)
    assert outcome.exit_code == 0, outcome.output


def follow(site, view, name, problem, *, node="n1", **choices):
    """Wait until the command `view` shows the problem, and run the command that it suggests as a
    fix.

    Then wait until the problem is gone.
    """
    wait_for(
        site, lambda: problem in (text := shown(site, view, node)) and f"`esnode {name}" in text
    )
    command = printed_command(shown(site, view, node), name)
    for placeholder, value in choices.items():
        command = command.replace(placeholder, value)
    type_in(site, command, node)
    wait_for(site, lambda: problem not in shown(site, view, node))


def follow_refusal(site, command, name):
    """Run a command that is refused, then the remedy that the refusal prints, and then the command
    again.
    """
    refusal = site.keyed("n1", f"{command} --yes")
    assert refusal.exit_code != 0, refusal.output
    type_in(site, printed_command(refusal.output, name))
    site.wait(5)
    site.sign("n1", command)


def capped_rack():
    site = BusySite("r01", "r01")
    site.sign("n1", "power budget set r01 3kW")
    site.wait(5)
    return site


def node_with_a_job():
    site = BusySite("r01")
    site.load(0.0, "n1")
    site.wait(15)
    type_in(site, "job submit --name train --gpus 1 -- true")
    wait_for(site, lambda: "state running" in shown(site, "job show train"))
    return site


def cluster_approve():
    site = BusySite("r01")
    run = site.life.run
    site.life.run = lambda server, command, **options: run(
        server, command + " --approve" * command.startswith("cluster invite"), **options
    )
    site.life.add("n2", "r01")
    follow(site, "cluster status", "cluster approve", "awaits approval")
    wait_for(site, lambda: "n2" in shown(site, "nodes"))


def cluster_drain():
    site = capped_rack()
    site.load(0.0, "n1")  # a drain fails while other processes use a GPU
    endpoint = socket_endpoint(site.life.servers["n1"].folder / "agent.sock")

    def refusal():
        path = "/v1/control/calibration/start"
        order = {"hold_seconds": 2.0, "margin_ratio": 0.05}
        try:
            request_document(endpoint, path, schema="esnode.", order=order)
        except AgentRefused as error:
            return str(error)
        return ""

    type_in(site, printed_command(refusal(), "cluster drain"))
    wait_for(site, lambda: "not drained" not in refusal())


def cluster_init():
    site = BusySite("r01")
    server = site.life.servers["n1"]
    server.stop()
    (server.folder / "identity").rename("old-identity")
    site.life.key_folder(ADMIN).rename("old-keys")
    server.start()
    site.wait(5)
    command = printed_command(shown(site, "cluster status"), "cluster init")
    type_in(site, f"{command} lab --name n1")
    wait_for(site, lambda: "1: 1 alive" in shown(site, "cluster status"))


def cluster_join():
    site = BusySite("r01", "r01")
    left = shown(site, "cluster leave --yes", "n2")
    wait_for(site, lambda: "2 alive" not in shown(site, "cluster status"))
    type_in(site, printed_command(left, "cluster join"), "n2")
    wait_for(site, lambda: "2: 2 alive" in shown(site, "cluster status"))


def cluster_kubernetes_secrets():
    """The printed `cluster kubernetes secrets` command renews an invite that expires soon.

    These agents have no API server, so the test writes the invite's Secret to a file, and runs the
    agent's expiry check on that file.
    """
    site = BusySite("r01")
    invite = Path("rack.r01")
    socket = site.life.servers["n1"].folder / "agent.sock"

    def apply(command):
        outcome = site.keyed("n1", f"{command} --socket {socket}")
        assert outcome.exit_code == 0, outcome.output
        secret = json.loads(outcome.stdout)["items"][1]
        invite.write_bytes(base64.b64decode(secret["data"][invite.name]))
        return expiring_invite(invite, unix_seconds())

    condition = apply("cluster kubernetes secrets --rack r01 --ttl 3d")
    document = {"kind": condition.kind, "severity": "warning", "subject": "", "text": ""}
    (alert,) = standalone_alerts("n1", [document], unix_seconds())
    command, _, consumer = printed_command(alert["next_step"], "cluster kubernetes").partition("|")
    assert consumer.strip() == "kubectl apply -f -"
    assert apply(command.replace("RACKS", "r01")) is None
    assert expiring_invite(invite, unix_seconds() + 336 * 86_400)  # a month ahead


def cluster_operator_add():
    site = BusySite("r01")
    type_in(site, "cluster operator add ups --role curtail --rack r01 --ttl 90d --to old")
    sandbox.START_UNIX_SECONDS += 70 * 86_400
    wait_for(site, lambda: "operator ups expires" in shown(site, "cluster alerts"))
    step = shown(site, "cluster alerts")
    add = printed_command(step, "cluster operator add")
    type_in(site, add.replace("NEW_NAME", "ups2").replace("ROLE", "curtail --rack r01"))
    type_in(site, printed_command(step, "cluster operator remove").replace("OLD_NAME", "ups"))
    wait_for(site, lambda: "expires" not in shown(site, "cluster alerts"))
    assert re.search(r"ups2 .*curtail +r01", site.run("n1", "cluster operator list").output)


def cluster_operator_remove():
    site = BusySite("r01")
    type_in(site, "cluster operator add ops --to first")
    again = "cluster operator add ops --to second"
    type_in(
        site, printed_command(site.keyed("n1", again).output, "cluster operator remove") + " ops"
    )
    type_in(site, again)


def cluster_recover():
    site = capped_rack()
    operations.destroy(site.life, "n2", "server")
    site.wait(60)
    follow(site, "power status", "cluster recover", "Only if a node is powered off")


def expiring_node():
    site = BusySite("r01", "r01")
    for server in site.life.servers.values():
        server.stop()
    sandbox.START_UNIX_SECONDS += 710 * 86_400
    for server in site.life.servers.values():
        site.life.start(server)
    site.wait(15)
    return site


def cluster_renew():
    """A node's certificate is about to expire.

    An alert appears only if some node is set up to renew certificates. The commands that esnode
    suggests renew it, even if that node has failed.
    """
    site = expiring_node()
    assert "certificate" not in shown(site, "cluster alerts").lower()
    refusal = shown(site, "cluster renew")
    issuer = site.keyed("n1", printed_command(refusal, "cluster issuer make")).stdout
    install = printed_command(refusal, "cluster issuer install")
    assert site.life.run(site.life.servers["n2"], install, stdin=issuer).exit_code == 0
    assert site.run("n2", "cluster renew").exit_code == 0
    (site.life.servers["n2"].folder / "identity" / ISSUER_KEY).unlink()

    wait_for(site, lambda: "Certificate of n1" in shown(site, "cluster alerts"))
    pipeline = printed_command(shown(site, "cluster alerts"), "cluster invite")
    invite, renew = pipeline.split(" | ssh n1 sudo esnode ")
    token = site.keyed("n2", invite).stdout
    assert site.life.run(site.life.servers["n1"], renew, stdin=token).exit_code == 0
    wait_for(site, lambda: "certificate" not in shown(site, "cluster alerts").lower())


def cluster_revoke():
    """The suggested `cluster revoke` command revokes an operator key by its serial."""
    site = BusySite("r01")
    life = site.life
    operations.add_key(life, "n1")
    site.wait(6)
    refusal = site.sign("n1", "cluster operator remove unknown", 2).output
    serial = re.search(r"ops\s+\((\w+)\)", refusal)[1]
    type_in(site, printed_command(refusal, "cluster revoke").replace("SERIAL", serial))
    attempt = site.run(
        "n1", f"power budget set r01 950W --yes --operator-dir {life.key_folder('ops')}"
    )
    assert attempt.exit_code != 0
    assert "revoked" in attempt.output


def cluster_unfreeze():
    site = capped_rack()
    type_in(site, "cluster freeze --rack r01 --reason test")
    follow(site, "cluster alerts", "cluster unfreeze", "Resume with")


def control_resume():
    site = BusySite("r01")
    type_in(site, "control pause")
    follow(site, "cluster alerts", "control resume", "paused")


def domain_alert():
    site = BusySite("r01", "r02")
    site.declare(a=(2000, "r01", "r02"))
    site.apply()
    site.life.add("n3", "r02")

    def steps():
        alerts = site.run("n1", "cluster alerts --json").document["alerts"]
        return [alert["next_step"] for alert in alerts if alert["code"] == "domain-unprotected"]

    wait_for(site, steps)
    assert printed_command(steps()[0], "power status") == "power status row:a"
    assert "n3" in shown(site, "power status row:a")


def job_cancel():
    site = node_with_a_job()
    operations.finish(site.life, "train")
    wait_for(site, lambda: "succeeded" in shown(site, "job show train"))
    command = printed_command(shown(site, "job stop train"), "job cancel")
    files = site.life.servers["n1"].folder / "jobs" / command.split()[-1] / "work"
    files.mkdir(parents=True)  # a simulated job writes none
    type_in(site, command)
    wait_for(site, lambda: not files.exists())


def job_reclaim():
    """A job migrates to a node, which dies before any peer has a backup of the job's record from
    it.

    The `job reclaim` command that esnode suggests recovers the job.
    """
    site = BusySite("r01", "r01")
    site.load(0.0, "n1", "n2")
    site.wait(15)
    type_in(site, "job submit --name train --gpus 1 --preemptible -- true")
    wait_for(site, lambda: "state running" in shown(site, "job show train"))
    sandbox.patch("esnode.jobs.cluster.recovery.backup_store:BackupStore.latest", lambda *_: None)
    sandbox.patch(
        "esnode.jobs.cluster.recovery.backup_store:BackupStore.__iter__", lambda _: iter(())
    )
    type_in(site, "job migrate train --to n2")
    site.wait(10)
    operations.destroy(site.life, "n2", "server")
    site.wait(60)
    recovery = site.keyed("n1", "cluster recover n2 --powered-off --yes").output
    outcome = site.keyed("n1", f"{printed_command(recovery, 'job reclaim')} --yes")
    assert outcome.exit_code == 0, outcome.output
    wait_for(site, lambda: site.life.servers["n1"].hardware.running)


def job_stop():
    site = node_with_a_job()
    drain = "cluster drain n1 --wait 10s"
    type_in(site, printed_command(site.keyed("n1", drain).output, "job stop"))
    wait_for(site, lambda: "is still there" not in site.keyed("n1", drain).output)


def job_resume():
    site = node_with_a_job()
    type_in(site, "job stop train")
    wait_for(site, lambda: "stopped" in shown(site, "job show train"))
    refusal = shown(site, "job resume train")
    type_in(site, f"{printed_command(refusal, 'job resume')} train")
    wait_for(site, lambda: "stopped" not in shown(site, "jobs --all"))


def power_budget_set():
    follow(BusySite("r01"), "power status", "power budget set", "no power budget", WATTS="2kW")


def power_calibrate():
    """The suggested `power calibrate` command measures what a node's fans and CPUs draw.

    The operator then stores that value. A simulated load replaces the program that would load the
    GPUs.
    """
    site = BusySite("r01", "r01")
    server = site.life.servers["n1"]
    settings = server.settings()
    del settings["power_rest_watts"]
    server.settings = lambda: settings
    site.restart_as("n1", "")
    site.sign("n1", "power budget set r01 1900W")
    wait_for(site, lambda: "uncalibrated default" in shown(site, "why n1"))
    command = printed_command(shown(site, "why n1"), "power calibrate")
    command = command.replace("-- LOAD_COMMAND", "--yes -- true")

    @contextmanager
    def simulated_load(_):
        site.load(1.0, "n1")
        yield SimpleNamespace(poll=lambda: None)

    sandbox.patch("esnode.cli.power.calibrate:running", simulated_load)
    site.load(0.0, "n1", "n2")
    type_in(site, printed_command(shown(site, command), "cluster drain"))
    site.wait(15)
    outcome = site.run("n1", command)
    assert outcome.exit_code == 0, outcome.output
    settings["power_rest_watts"] = re.search(r"power_rest_watts = (\d+)", outcome.output)[1]
    site.restart_as("n1", "")
    type_in(site, "cluster undrain n1")
    site.load(1.0, "n1", "n2")
    site.wait(30)
    assert "calibrate" not in shown(site, "why n1")


def power_join():
    site = capped_rack()
    site.life.add("n3", "r01")
    follow(site, "power status", "power join", "not included in the budget")


def power_limit_cancel():
    site = BusySite("r01", "r02")
    site.declare(a=(2000, "r01", "r02"))
    site.apply()
    site.declare(a=(2000, "r01"), b=(1100, "r02"))
    site.add_limit("--all --to 1400W")
    follow_refusal(site, "power site apply site.toml", "power limit cancel")


def power_margin_set():
    site = capped_rack()
    site.sign("n1", "power margin set r01 0%")
    follow_refusal(site, "power budget set r01 3kW --peak 3.6kW", "power margin set")


def power_reset():
    site = capped_rack()
    operations.lose_ledger(site.life, "n2")
    follow(site, "cluster alerts", "power reset", "quarantined")


def power_site_apply():
    """A dead node is replaced by a new one, which the site file does not list on any phase.

    The `power site apply` command that esnode suggests repairs that.
    """
    site = WiredRack(Path.cwd(), 3)
    site.wire("n1 n2", "n3", "")
    site.apply()
    site.destroy("n3")
    site.life.add("n4", "r01")
    site.wait(5)
    site.keyed("n1", "cluster recover n3 --powered-off --replace-with n4 --yes")
    wait_for(site, lambda: "outside_circuit" in site.unmet())
    remedy = shown(site, "power status")
    assert "List the node under its phase" in remedy
    site.wire("n1 n2", "n4", "")
    type_in(site, printed_command(remedy, "power site apply FILE").replace("FILE", "site.toml"))
    wait_for(site, lambda: not site.unmet() and site.is_open("n4"))


def power_slot_add():
    site = capped_rack()
    site.life.add("n3", "r01")
    server = site.life.servers["n3"]
    settings = server.settings() | {"enable_gpu": "false"}
    server.settings = lambda: settings
    site.restart_as("n3", "")
    problem = "not included in the budget"
    wait_for(site, lambda: problem in shown(site, "power status"))
    refusal = site.keyed("n1", "power join n3 --slot u03 --yes").output
    command = printed_command(refusal, "power slot add")
    type_in(site, command.replace("SLOT", "u03").replace("WATTS", "500W"))
    wait_for(site, lambda: site.run("n1", "power status").exit_code == 0)
    assert problem not in shown(site, "power status")


def power_slot_cancel():
    site = BusySite("r01", "r01")
    site.sign("n1", "power budget set r01 3kW")
    site.wait(5)
    change = "power slot set r01 u01 --floor 900W"
    operations.isolate(site.life, "n2")
    command = site.keyed("n1", f"{change} --yes --timeout 2s")
    assert command.exit_code != 0
    follow(site, "power status", "power slot cancel", "change pending")


def power_retire():
    """Two nodes are off, so removing one from the budget is refused: the other cannot acknowledge
    it.

    The `power retire` command that the error suggests must work.
    """
    site = BusySite("r01", "r01", "r01")
    site.sign("n1", "power budget set r01 4.5kW")
    site.wait(5)
    for name in ("n2", "n3"):
        site.life.servers[name].power_off()
    site.wait(90)

    refusal = site.keyed("n1", "power retire n2 --powered-off --yes")
    assert refusal.exit_code != 0
    assert "`esnode power retire` with --insist" in " ".join(refusal.output.split())
    type_in(site, "power retire n2 --powered-off --insist --wait 0")
    type_in(site, "power retire n3 --powered-off")

    def states():
        (domain,) = site.run("n1", "power status --json").document["currencies"]
        return [slot["state"] for slot in domain["slots"]]

    wait_for(site, lambda: states() == ["enforcing", "off", "off"])


def power_slot_remove():
    site = BusySite("r01", "r01")
    site.sign("n1", "power budget set r01 2kW")
    site.sign("n1", "power slot add r01 u03 --floor 600W")
    follow(site, "why n1", "power slot remove", "slots without a node")


def power_slot_set():
    site = capped_rack()
    server = site.life.servers["n2"]
    settings = server.settings() | {"power_rest_watts": "600"}
    server.settings = lambda: settings
    site.restart_as("n2", "")
    follow(site, "power status", "power slot set", "floor is below")


if __name__ == "__main__":
    run_and_exit(lambda _folder, name, *arguments: globals()[name](*arguments))
