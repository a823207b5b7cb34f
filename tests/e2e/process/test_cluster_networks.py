"""Real agents in separate network namespaces: partitions, pauses, address changes and ports."""

import base64
import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from cluster.base.ids import OperatorId
from cluster.identity.operator_records import OperatorAdded, OperatorRecord, log_root, sign_record
from tests.support.harness.agent.agents import REPOSITORY, private_mounts, wait_until
from tests.support.harness.cluster.hosts import Cluster, unix_seconds
from tests.support.harness.cluster.netns import (
    HERE,
    PORT,
    Fleet,
    NamespaceHost,
    fleet_of,
    missing,
    wait_for,
)

NETLAG = REPOSITORY.parent / "shared" / "bench" / "netlag.py"

pytestmark = [pytest.mark.process, pytest.mark.skipif(bool(missing()), reason=missing() or "-")]


@pytest.fixture(scope="module")
def standing(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    with fleet_of(5, tmp_path_factory.mktemp("fleet")) as fleet:
        yield fleet


@pytest.fixture
def fleet(standing: Fleet) -> Fleet:
    """Return the five machines that all tests here share, with every agent alive and connected."""
    standing.network.heal()
    for machine in standing.machines:
        if machine.agent is None:
            machine.start()
    standing.all_here()
    return standing


@pytest.mark.slow
def test_partition_is_detected_on_both_sides_and_heals(fleet: Fleet) -> None:
    large, small = fleet.machines[:3], fleet.machines[3:]

    fleet.network.cut([one.place for one in large], [one.place for one in small])

    wait_for(large[0], n1="here", n2="here", n3="here", n4="failed", n5="failed")
    wait_for(small[0], n1="failed", n2="failed", n3="failed", n4="here", n5="here")
    assert large[0].cluster()["cluster"]["state"] == "degraded"
    assert small[0].cluster()["cluster"]["state"] == "isolated"
    fleet.network.heal()
    fleet.all_here()


def test_broken_link_causes_no_lasting_suspicion(fleet: Fleet) -> None:
    first, *_, last = fleet.machines
    before = {one.name: len(one.changes("n1")) for one in fleet.machines}

    last.place.drop_packets_from(first.place.address)
    time.sleep(8.0)

    for machine in fleet.machines[1:]:
        assert "failed" not in machine.changes("n1")[before[machine.name] :]
    assert last.sees()["n1"] in (*HERE, "suspect")


def test_node_receiving_nothing_is_suspected_and_reports_isolation(fleet: Fleet) -> None:
    *others, last = fleet.machines

    last.place.drop_packets_from(*(one.place.address for one in others))

    wait_for(others[0], n1="here", n2="here", n3="here", n4="here", n5="suspect")
    wait_until(lambda: last.cluster()["cluster"]["state"] == "isolated", seconds=30, why="it knows")
    wait_until(lambda: "unanswered" in last.warnings(), seconds=30, why="the warning")


def test_killed_agent_keeps_its_identity_at_a_new_address(fleet: Fleet) -> None:
    *others, last = fleet.machines
    before = others[0].node("n5")

    os.kill(last.process.pid, signal.SIGKILL)
    wait_for(others[0], n5="failed")
    last.kill()
    last.place.move("10.88.0.77")
    last.start()

    fleet.all_here()
    after = others[0].node("n5")
    assert (before["address"], after["address"]) == (f"10.88.0.5:{PORT}", f"10.88.0.77:{PORT}")
    assert after["id"] == before["id"]
    assert after["epoch"] > before["epoch"]


@pytest.mark.parametrize(
    ("seconds", "may_fail"),
    [
        pytest.param(5.0, False, id="5s"),
        pytest.param(10.0, True, id="10s", marks=pytest.mark.slow),
        pytest.param(20.0, True, id="20s", marks=pytest.mark.slow),
    ],
)
def test_paused_agent_is_suspected_and_accuses_no_peer_on_resume(
    fleet: Fleet, seconds: float, may_fail: bool
) -> None:
    *others, last = fleet.machines
    before = {one.name: len(one.changes("n5")) for one in others}
    own = {one.name: len(last.changes(one.name)) for one in others}

    os.kill(last.process.pid, signal.SIGSTOP)
    time.sleep(seconds)
    os.kill(last.process.pid, signal.SIGCONT)
    fleet.all_here()

    for machine in others:
        seen = machine.changes("n5")[before[machine.name] :]
        assert "suspect" in seen
        assert ("failed" in seen) is may_fail
        assert set(last.changes(machine.name)[own[machine.name] :]) <= {"alive", "degraded"}


@pytest.mark.slow
def test_torn_epoch_file_is_reported_and_recovered_from_peers(fleet: Fleet) -> None:
    first, *_, last = fleet.machines
    last.kill()
    last.start()  # raises its incarnation above the one that an empty disk would give
    fleet.all_here()
    epoch = first.node("n5")["epoch"]

    last.kill()
    (last.state / "epoch").write_bytes((last.state / "epoch").read_bytes()[:10])
    (last.state / "heads").unlink(missing_ok=True)
    last.start()

    fleet.all_here()
    wait_until(lambda: first.node("n5")["epoch"] > epoch > 1, seconds=30, why="a higher epoch")
    wait_until(
        lambda: last.node("n5")["epoch"] == first.node("n5")["epoch"],
        seconds=30,
        why="both know the same epoch",
    )
    assert "is damaged" in last.process.log_path.read_text()


def states_of(machine: NamespaceHost, name: str) -> dict[str, str]:
    """Return the IDs of the nodes with this name, by state."""
    nodes = machine.cluster()["nodes"]
    return {node["state"]: node["id"] for node in nodes if node["name"] == name}


@pytest.mark.slow
def test_a_reimaged_machine_is_another_node_of_the_same_name(tmp_path: Path) -> None:
    with fleet_of(2, tmp_path) as fleet:
        first, last = fleet.machines
        before = first.node("n2")["id"]
        last.kill()
        wait_for(first, n2="failed")
        last.state.rename(last.state.with_name("n2-of-the-old-disk"))

        fleet.machines.remove(last)
        last = fleet.add("n2", place=last.place)
        last.start()

        wait_until(
            lambda: sorted(states_of(first, "n2")) == ["alive", "failed"],
            seconds=20,
            why="the new key is in, the old one is gone",
        )
        ids = states_of(first, "n2")
        assert ids["failed"] == before != ids["alive"]
        assert "cluster recover n2 --powered-off" in first.warnings()["name-reused"]


def on_a_small_disk(machine: NamespaceHost) -> None:
    """Move the machine's state directory to a private tmpfs of 400 kB."""
    image = machine.state.with_name(f"{machine.name}-image")
    machine.state.rename(image)
    machine.state.mkdir()
    machine.within = private_mounts(
        f"mount -t tmpfs -o size=400k,mode=700 none '{machine.state}'"
        f" && cp -a '{image}/.' '{machine.state}'"
    )


def signed_operator_record(cluster: Cluster) -> dict[str, str]:
    """Return the request body of a signed operator command, which every node must write to its
    disk.
    """
    cluster_id = cluster.authority.authority.cluster_id
    record = OperatorRecord(
        cluster_id=cluster_id,
        sequence=1,
        previous=log_root(cluster_id),
        statement=OperatorAdded(certificate_der=cluster.operator.certificate.der),
        signed_by=OperatorId(cluster_id),
        written_unix_seconds=unix_seconds(),
    )
    signed = sign_record(record, cluster.authority.signer)
    return {
        "payload": base64.b64encode(signed.payload).decode(),
        "signature": base64.b64encode(signed.signature).decode(),
    }


@pytest.mark.slow
def test_agent_reports_a_full_disk_and_recovers(tmp_path: Path) -> None:
    with ExitStack() as stack:
        fleet = Fleet(tmp_path, stack)
        first, second = fleet.add("n1"), fleet.add("n2")
        on_a_small_disk(second)
        first.start()
        second.start()
        fleet.all_here()
        disk = Path(f"/proc/{second.process.pid}/root{second.state}")
        with (disk / "fill").open("wb", buffering=0) as fill, contextlib.suppress(OSError):
            while True:
                fill.write(bytes(4096))

        spoken = first.post("/v1/control/cluster/records", signed_operator_record(fleet.cluster))
        line = "operator.log: No space left on device"  # a write to another file may fail first
        wait_until(
            lambda: line in second.warnings().get("not-kept", ""), seconds=30, why="it says so"
        )
        metrics = second.metrics()
        fleet.all_here()
        (disk / "fill").unlink()

        assert spoken.status == 200, spoken.text
        assert "esnode_cpus" in metrics
        wait_until(lambda: "not-kept" not in second.warnings(), seconds=30, why="it recovers")
        assert "Traceback" not in second.process.log_path.read_text()


def occupy_port(machine: NamespaceHost, stack: ExitStack) -> subprocess.Popen[bytes]:
    """Start another program that occupies the gossip port."""
    script = (
        "import socket,time; s=socket.socket(socket.AF_INET, socket.SOCK_DGRAM);"
        f"s.bind(('0.0.0.0', {PORT})); print('bound', flush=True); time.sleep(600)"
    )
    process = subprocess.Popen(
        [*machine.place.within, sys.executable, "-c", script], stdout=subprocess.PIPE
    )
    stack.callback(process.wait)
    stack.callback(process.kill)
    assert process.stdout is not None
    assert process.stdout.readline() == b"bound\n"
    stack.callback(process.stdout.close)
    return process


@pytest.mark.slow
def test_agent_with_occupied_cluster_port_serves_and_joins_later(
    tmp_path: Path,
) -> None:
    with ExitStack() as stack:
        fleet = Fleet(tmp_path, stack)
        first, second = fleet.add("n1"), fleet.add("n2")
        first.start()
        taken = occupy_port(second, stack)
        second.start()

        wait_until(
            lambda: second.get("/v1/cluster").json()["code"] == "cluster-unavailable",
            seconds=30,
            why="it has tried",
        )
        refused = second.get("/v1/cluster")
        metrics = second.metrics()
        taken.kill()

        assert refused.status == 409
        assert f"UDP port {PORT} is in use" in refused.text
        assert refused.json()["code"] == "cluster-unavailable"
        assert "esnode_cpus" in metrics
        wait_for(first, n1="here", n2="here")


@pytest.mark.slow
def test_node_behind_nat_is_warned_of_its_observed_address(tmp_path: Path) -> None:
    with ExitStack() as stack:
        fleet = Fleet(tmp_path, stack)
        first = fleet.add("n1")
        first.start()
        router, inner = fleet.network.namespace_behind_nat()
        behind = fleet.add("n2", place=inner)
        behind.start()
        wait_until(lambda: "address-differs" in behind.warnings(), seconds=30, why="it knows")
        output, shown = behind.warnings()["address-differs"], behind.run("status")

        behind.kill()
        behind.flags = ("--cluster-advertise", router.seed)
        behind.start()

        assert f"advertises 192.168.9.2:{PORT}" in output
        assert f"peers see it at {router.address}" in output
        assert output in " ".join(shown.split())
        wait_until(
            lambda: first.node("n2")["address"] == router.seed, seconds=30, why="the new address"
        )
        wait_for(first, n2="here")
        assert "address-differs" not in behind.warnings()


@pytest.mark.slow
def test_machines_with_only_ipv6_and_no_default_route_form_a_cluster(tmp_path: Path) -> None:
    with ExitStack() as stack:
        fleet = Fleet(tmp_path, stack)
        for number in (1, 2):
            place = fleet.network.place()
            place.ip("link", "set", "e0", "addrgenmode", "none")
            place.move(f"fd00:88::{number}")
            place.ip("-6", "addr", "add", f"fe80::{number}/64", "nodad", "dev", "e0")
            fleet.add(f"n{number}", place=place)
        first, second = fleet.machines
        first.start()
        advice = f'set cluster_bind = "[::]:{PORT}"'
        wait_until(lambda: advice in "".join(first.warnings().values()), seconds=30, why=advice)
        first.kill()

        for machine in fleet.machines:
            machine.flags = ("--cluster-bind", f"[::]:{PORT}")
            machine.start()

        fleet.all_here()
        assert second.node("n1")["address"] == f"[fd00:88::1]:{PORT}"
        assert advice not in "".join(first.warnings().values())


def test_ten_percent_packet_loss_marks_no_node_failed(fleet: Fleet) -> None:
    before = {
        one.name: {name: len(one.changes(name)) for name in one.sees()} for one in fleet.machines
    }
    addresses = [one.place.address for one in fleet.machines]
    for machine in fleet.machines:
        machine.place.drop_packets_from(*addresses, loss_percent=10)

    time.sleep(8.0)

    for machine in fleet.machines:
        for name, count in before[machine.name].items():
            assert "failed" not in machine.changes(name)[count:]


@pytest.mark.slow
def test_cluster_forms_over_a_slow_lossy_link(tmp_path: Path) -> None:
    if not NETLAG.is_file():
        pytest.skip(f"no {NETLAG.name}: what delays packets is not beside this checkout")
    with ExitStack() as stack:
        fleet = Fleet(tmp_path, stack)
        one, other = (fleet.network.place(is_on_bridge=False) for _ in range(2))
        fleet.add("n1", place=one)
        fleet.add("n2", place=other)
        line = fleet.network.slow_line(
            one, other, NETLAG, "delay=0.08", "jitter=0.04", "loss=0.05", "dup=0.02"
        )
        for machine in fleet.machines:
            machine.start()

        fleet.all_here()
        time.sleep(4.0)

        first = fleet.machines[0]
        assert line.poll() is None
        assert "failed" not in first.changes("n2")
        assert first.node("n2")["round_trip_seconds"] > 0.1
