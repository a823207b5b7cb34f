"""A node's usage must outlive the node. `operations` describes how to write an operation."""

from contextlib import suppress
from typing import NamedTuple

from simulations.life import operations
from simulations.life.cluster import Cluster, Skip
from simulations.life.operations import NODES, operation, wait
from simulations.life.sandbox import USAGE_LAG_SECONDS
from simulations.life.server import Server
from simulations.life.usage_checks import checked_report, server_name

_UNREAD_SECONDS = 8.0
"""How far a node's usage may lag behind its hardware."""
_PREVIOUS_RELEASE = "0.13.0"


class _Reading(NamedTuple):
    """A node's row in a report, and when that report began."""

    gpu_seconds: float
    at_seconds: float


@operation(
    "usage-copies",
    8,
    node=NODES,
    fault=("stop", "kill", "partition", "lost-file", "replacement", "upgrade"),
)
def outlive(life: Cluster, node: str, fault: str) -> None:
    """Take a node or its usage file away. A peer's report must still have that usage, once."""
    server = life.running(node)
    peers = [peer for peer in life.servers.values() if peer is not server]
    if not peers or life.unrecovered or life.network.isolated or life.network.udp_blocked:
        raise Skip
    if any(
        not one.member or one.old_version or one.clock_offset_seconds for one in (server, *peers)
    ):
        raise Skip
    if fault == "upgrade":
        _roll_back_and_upgrade(life, server, peers[0])
    wait(life, USAGE_LAG_SECONDS + 15)  # so that the node has more usage than it may lose
    before = _read(life, server, peers[0])

    if fault == "partition":
        operations.isolate(life, node)
    elif fault == "lost-file":
        operations.damage_usage(life, node)
    elif fault != "replacement" or not _replace(life, server, peers[0]):
        operations.down(life, node, "kill" if fault == "kill" else "stop")
    wait(life, 3)
    is_clean = fault in ("stop", "upgrade")
    _expect(life, server, peers[0], before, lost_seconds=0 if is_clean else USAGE_LAG_SECONDS)

    with suppress(Skip):
        operations.heal(life)
    with suppress(Skip):
        operations.up(life, node)
    wait(life, 10)
    _expect(life, server, peers[0], before, lost_seconds=USAGE_LAG_SECONDS)


def _replace(life: Cluster, server: Server, via: Server) -> bool:
    """Destroy a server and remove it, with a new one in the cluster. A life has one such loss."""
    try:
        operations.destroy(life, server.name, "server")
    except Skip:
        return False
    wait(life, 10)
    with suppress(Skip):
        operations.recover(life, via.name)
    if not life.unrecovered:
        with suppress(Skip):
            operations.add_server(life)
    return True


def _roll_back_and_upgrade(life: Cluster, server: Server, asker: Server) -> None:
    """Take every agent to the previous release and back, one by one, with a report at each step."""
    wait(life, 10)
    before = _read(life, server, asker)
    for version in (_PREVIOUS_RELEASE, ""):
        for one in life.servers.values():
            one.stop()
            one.old_version = version
            life.start(one)
            wait(life, 5)
            _expect(life, server, asker, before, lost_seconds=0)


def _read(life: Cluster, server: Server, asker: Server) -> _Reading:
    began = life.now
    rows = checked_report(life, asker).document["rows"]
    return _Reading(
        3600 * sum(row["gpu_hours"] for row in rows if server_name(row["name"]) == server.name),
        began,
    )


def _expect(
    life: Cluster, server: Server, asker: Server, before: _Reading, *, lost_seconds: float
) -> None:
    """Compare a node's row with an earlier one, and with the time that its GPUs have had since."""
    found = _read(life, server, asker).gpu_seconds
    count = len(server.hardware.gpus)
    change = f"the GPU-seconds of {server.name} went from {before.gpu_seconds:.1f} to {found:.1f}"
    if found < before.gpu_seconds - count * lost_seconds - 0.1:
        life.fail("usage-lost", change)
    if found > before.gpu_seconds + count * (life.now - before.at_seconds + _UNREAD_SECONDS):
        life.fail("usage-twice", change)
