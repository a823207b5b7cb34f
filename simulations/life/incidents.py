"""Sequences whose steps seldom meet by chance. `operations` describes how to write an operation."""

import shutil
from contextlib import suppress
from math import inf
from statistics import fmean

from cluster.power.rebalancing import DEADBAND_WATTS_MIN
from esnode.model.job_states import Phase
from simulations.life import operations
from simulations.life.cluster import ADMIN, Cluster, Skip
from simulations.life.draws import limit_watts, wall_watts
from simulations.life.feed_operations import feed
from simulations.life.hardware import MODEL
from simulations.life.invariants import SPREAD_SECONDS, static_limit_watts
from simulations.life.job_operations import shut_down
from simulations.life.lower_bound import is_exempt, learned_watts, saturate
from simulations.life.maintenance_operations import drain, undrain
from simulations.life.operations import JOBS, NODES, load, operation, rack_watts, wait
from simulations.life.operator_operations import forked
from simulations.life.server import Server

_SITE_WATTS = 450
_KEPT_RATIO = 0.8
_WAKE_SECONDS = 12
_BLANK_SECONDS = 6
"""An agent without an identity has set its lowest limits after this long."""


def _peer(life: Cluster, node: str) -> Server:
    """Return another running server of a node's rack, or skip the operation."""
    server = life.running(node)
    for other in life.rack(server.rack):
        if other is not server and other.agent:
            return other
    raise Skip


@operation("reboots", 1, node=NODES)
def shutdown(life: Cluster, node: str) -> None:
    """Shut a server down cleanly. It must leave its peers at least their static caps."""
    server = life.running(node)
    config = life.config(server.rack)
    peers = [other for other in life.rack(server.rack) if other is not server]
    is_calm = life.now - life.expected.all_informed_seconds <= SPREAD_SECONDS + 1
    is_calm = is_calm and life.now - life.calm_since_seconds >= SPREAD_SECONDS
    is_checked = is_calm and not is_exempt(life, server.rack) and not server.hardware.defects.active
    shut_down(life, server)
    limits = [limit_watts(gpu) for gpu in server.hardware.gpus]
    server.power_off()
    if is_checked and config and peers:
        part_watts = config.version.watts / len(config.holders) + DEADBAND_WATTS_MIN
        allowed = max(MODEL.limit_min_watts, static_limit_watts(life, server, part_watts))
        is_scarce = all(
            allowed < other.hardware.original_watts(other.hardware.gpus[0]) for other in peers
        )
        is_scarce = is_scarce and not life.expected.policies and not life.expected.drained
        if (
            is_scarce
            and not any(other.hardware.running for other in peers)
            and sum(limits) > allowed * len(limits)
        ):
            life.fail("lower-bound", f"{node} shuts down with {limits} W, above {allowed:.0f} W")


@operation("reboots", 0.5, node=NODES)
def blackout(life: Cluster, node: str) -> None:
    """Cut the power of every server, and restore it to all but this one."""
    absent = life.server(node)
    for name in life.servers:
        with suppress(Skip):
            operations.power_off(life, name)
    wait(life, 1)
    for server in life.servers.values():
        if server is not absent:
            operations.up(life, server.name)
    wait(life, 3)
    saturate(life, node)


def _is_plain(life: Cluster, rack: str) -> bool:
    """Whether only the rack's budget limits its GPUs, and all of them obey."""
    has_defect = any(server.hardware.defects.active for server in life.rack(rack))
    return not has_defect and not is_exempt(life, rack)


@operation("restarts", 0.5, node=NODES)
def miss_cut(life: Cluster, node: str) -> None:
    """Cut the budget while a busy node's agent is down, and restart its peers, which compensate."""
    rack = _peer(life, node).rack
    servers = life.rack(rack)
    peers = [server for server in servers if server.name != node]
    if not all(server.agent for server in servers) or not _is_plain(life, rack):
        raise Skip
    for server in servers:
        load(life, server.name, 1.0)
    wait(life, 4)
    operations.down(life, node, "kill")
    operations.budget(life, peers[0].name, 0.4, 0, ADMIN, 0)
    wait(life, 4)
    for server in peers:
        operations.restart(life, server.name, "kill")
    wait(life, 7)
    watts = wall_watts(limit_watts(gpu) for server in servers for gpu in server.hardware.gpus)
    allowed = life.expected.budget(rack).caps_watts
    compensating = peers if watts > allowed else []
    for server in compensating:
        lowest = max(MODEL.limit_min_watts, static_limit_watts(life, server, 0))
        if life.is_current(server) and min(map(limit_watts, server.hardware.gpus)) > lowest:
            life.fail(
                "bound",
                f"{rack} may draw {watts:.0f} W of {allowed:.0f} W, and {server.name} does not "
                f"compensate for {node}",
            )
    operations.up(life, node)


@operation("maintenance", 0.5, node=NODES)
def wake(life: Cluster, node: str) -> None:
    """Load a node that has idled in a busy rack. It must have most of an equal limit in seconds."""
    server = life.running(node)
    rack = _peer(life, node).rack
    if server.hardware.running or not _is_plain(life, rack):
        raise Skip
    for other in life.rack(rack):
        load(life, other.name, float(other is not server))
    wait(life, 12)
    load(life, node, 1.0)
    _check_fed(life, server, _WAKE_SECONDS, "the woken")


def _check_fed(life: Cluster, server: Server, seconds: float, adjective: str) -> None:
    """Wait until a busy server's GPUs have most of the mean limit of its rack."""
    servers = life.rack(server.rack)

    def is_fed() -> bool:
        if not all(peer.agent for peer in servers) or not _is_plain(life, server.rack):
            return True
        mean_watts = fmean(
            limit_watts(gpu) + learned_watts(peer) for peer in servers for gpu in peer.hardware.gpus
        )
        return all(
            limit_watts(gpu) + learned_watts(server)
            >= _KEPT_RATIO * min(mean_watts, server.hardware.original_watts(gpu))
            for gpu in server.hardware.gpus
        )

    if not life.wait_for(is_fed, seconds=seconds):
        life.fail("lower-bound", f"{adjective} {server.name} starves: {life.describe_limits()}")


@operation("maintenance", 0.5, node=NODES)
def drain_busy(life: Cluster, node: str) -> None:
    """Drain a node whose work goes on, in a busy rack. It must keep most of an equal limit."""
    server = life.running(node)
    rack = _peer(life, node).rack
    config = life.config(rack)
    if not config or node in life.expected.drained or not _is_plain(life, rack):
        raise Skip
    saturate(life, node)
    drain(life, node)
    wait(life, 6)
    _check_fed(life, server, 30, "the drained")
    with suppress(Skip):
        undrain(life, node, node)


@operation("blank-state", 3, node=NODES)
def boot_blank(life: Cluster, node: str) -> None:
    """Boot a capped server once without its state directory. No setting names its budget."""
    server = life.running(node)
    assert server.agent is not None
    gate = server.agent.power.deps.gate
    config = life.config(server.rack)
    if not (gate.is_open and gate.is_governed and config and life.has_slot(server)):
        raise Skip
    floor_watts = next(slot.floor_watts for slot in config.slots if slot.node_id == server.node_id)
    operations.power_off(life, node)
    unmounted = server.folder.rename(server.folder.with_suffix(".unmounted"))
    operations.up(life, node)
    if life.wait_for(lambda: _is_gate_open(server), seconds=_BLANK_SECONDS):
        life.fail("gate", f"{node} starts work with a blank state directory")
    watts = wall_watts(map(limit_watts, server.hardware.gpus))
    if watts > floor_watts and not server.hardware.defects.active:
        life.fail("bound", f"the blank {node} may draw {watts:.0f} W of {floor_watts} W")
    operations.power_off(life, node)
    shutil.rmtree(server.folder)
    unmounted.rename(server.folder)
    operations.up(life, node)


def _is_gate_open(server: Server) -> bool:
    return server.agent is not None and server.agent.power.deps.gate.is_open


@operation("feeds", 0.5, node=NODES)
def lose_reader(life: Cluster, node: str) -> None:
    """While a node is busy, lose a peer that reads the feeds' meters, and then one meter."""
    peer = _peer(life, node)
    if not peer.meter_tables:
        raise Skip
    load(life, peer.name, 0.0)
    load(life, node, 1.0)
    wait(life, 6)
    operations.power_off(life, peer.name)
    with suppress(Skip):
        feed(life, node, "unreachable")
    wait(life, 14)


@operation("feeds", 0.5, node=NODES)
def lose_pdu(life: Cluster, node: str) -> None:
    """Let a feed of a busy rack fail together with its meter."""
    if not life.running(node).meter_tables:
        raise Skip
    saturate(life, node)
    wait(life, 15)  # the meters are ignored for a while after a cut
    with suppress(Skip):
        feed(life, node, "silent")
    wait(life, 8)
    saturate(life, node)


@operation("operators", 1, node=NODES)
def fork_budget(life: Cluster, node: str) -> None:
    """Cut a rack's budget on one branch of the log, and raise it later on another."""
    peer = _peer(life, node)
    servers = (life.server(node), peer)
    if life.expected.budget(peer.rack).watts == inf or not all(map(life.is_current, servers)):
        raise Skip
    cut_watts = rack_watts(life, peer.rack, 0.2)
    with forked(life, node):
        cut = life.sign(servers[0], f"power budget set {peer.rack} {cut_watts}W --yes --wait 0s")
        for ratio in (0.4, 0.7):
            operations.budget(life, peer.name, ratio, 0, ADMIN, 0)
    if cut.exit_code or not life.wait_for(lambda: life.is_current(peer), seconds=20):
        return
    wait(life, 1)
    for domain in life.run(peer, "power status --json").document["currencies"]:
        if domain["currency"] == f"rack:{peer.rack}" and domain["budget_watts"] > cut_watts:
            life.fail("unasked-raise", f"a concurrent budget undoes the cut to {cut_watts} W")


def _restart(life: Cluster, server: Server, *, is_observing: bool, may_raise: bool) -> None:
    server.stop()
    server.is_observing = is_observing
    server.may_raise_limits = may_raise
    life.start(server)


@operation("modes", 0.3, node=NODES)
def handover(life: Cluster, node: str) -> None:
    """Go from static caps through shadow mode to enforcing, with the first node cut off."""
    first = life.running(node)
    servers = life.rack(_peer(life, node).rack)
    if life.expected.budget(first.rack).watts < inf or life.domains or life.network.isolated:
        raise Skip
    for server in servers:
        with suppress(Skip):
            operations.power_off(life, server.name)
        server.hardware.site_watts = _SITE_WATTS  # the boot script applies it
        _restart(life, server, is_observing=True, may_raise=False)
    wait(life, 3)
    with suppress(Skip):
        operations.budget(life, node, 0.7, 0, ADMIN, 0)
    wait(life, 1)
    for server in servers:
        if (
            server.agent
            and not (gate := server.agent.power.deps.gate).is_open
            and not life.expected.has_lost_ledger
        ):
            life.fail("gate", f"shadow mode blocks work on {server.name}: {gate.reason}")
    load(life, node, 1.0)
    operations.isolate(life, node)
    _restart(life, first, is_observing=False, may_raise=True)
    wait(life, 7)
    operations.heal(life)
    for server in servers:
        if server is not first:
            _restart(life, server, is_observing=False, may_raise=False)
    life.expected.lifted_site_limits.add(node)
    wait(life, 5)
    _restart(life, first, is_observing=False, may_raise=False)
    life.wait_for(lambda: limit_watts(first.hardware.gpus[0]) <= _SITE_WATTS, seconds=10)
    life.expected.lifted_site_limits.remove(node)


@operation("jobs", 1, job=JOBS, to=NODES, lost=("request", "response"))
def crash_migration(life: Cluster, job: str, to: str, lost: str) -> None:
    """Migrate a job, lose a message of its commit, and kill the source's agent."""
    source, _ = life.process(job)
    if source.agent is None or life.network.isolated:
        raise Skip
    jobs = source.agent.work.job_table

    def cut_off(moment: str) -> None:
        if moment == lost and jobs.held(Phase.HANDED) and not life.network.isolated:
            operations.isolate(life, source.name)

    before = life.network.on_request
    life.network.on_request = cut_off
    try:
        operations.migrate(life, job, to)
        life.wait_for(lambda: bool(life.network.isolated), seconds=5)
    finally:
        life.network.on_request = before
    operations.restart(life, source.name, "kill")
    with suppress(Skip):
        operations.heal(life)
    wait(life, 1)
    destination = life.server(to)
    if destination.agent and not life.wait_for(
        lambda: not _is_handing(source, destination), seconds=30
    ):
        life.fail("lost-job", f"{source.name} does not finish the migration of {job}")


def _is_handing(source: Server, destination: Server) -> bool:
    assert source.agent is not None
    jobs = source.agent.work.job_table.held(Phase.HANDED)
    return any(job.to_node == destination.node_id.hex() for job in jobs)
