"""A rack under a peak whose nodes burst together. `operations` describes how to write one."""

from esnode.power.node.departure import Stop
from simulations.life.cluster import ADMIN, Cluster, Skip
from simulations.life.invariants import SPREAD_SECONDS
from simulations.life.lower_bound import is_exempt
from simulations.life.operations import NODES, budget, down, load, operation, up, wait
from simulations.life.server import Server

_PEAK_RATIO = 1.3
_IDLE_SECONDS = 30
"""Long enough for the pool to save what a burst needs."""
_BURST_SECONDS = 8
_DOWN_SECONDS = {"restart-all": 4, "stop-all": 40}
_MINUTE_SECONDS = 60


@operation(
    "bursts", 3, node=NODES, ratio=(0.2, 0.4), fault=("none", "restart-all", "stop-all", "kill")
)
def burst(life: Cluster, node: str, ratio: float, fault: str) -> None:
    """Set a peak, load a whole idle rack at once, and stop agents during its burst.

    The invariants judge a minute only while all agents run, so this checks the others too.
    """
    rack = life.running(node).rack
    servers = life.rack(rack)
    if not all(server.agent and not server.is_observing for server in servers):
        raise Skip
    budget(life, node, ratio, _PEAK_RATIO, ADMIN, 0)
    for server in servers:
        load(life, server.name, 0.0)
    wait(life, _IDLE_SECONDS)
    is_calm = life.now - life.calm_since_seconds > SPREAD_SECONDS
    if not is_calm or not all(map(_pools, servers)) or is_exempt(life, rack):
        return

    first = len(life.draws[rack])
    for server in servers:
        load(life, server.name, 1.0)
    wait(life, _BURST_SECONDS)
    has_burst = life.draws[rack][-1][1] > life.expected.budget(rack).watts
    if fault == "kill":
        down(life, node, "kill")
        wait(life, _MINUTE_SECONDS)
        up(life, node)
    else:
        if fault in _DOWN_SECONDS:
            _restart_all(life, servers, _DOWN_SECONDS[fault])
        wait(life, _MINUTE_SECONDS)

    _check_minutes(life, rack, [watts for _, watts in life.draws[rack][first:]])
    if has_burst:
        life.trace("the pool burst, and kept every minute")


def _pools(server: Server) -> bool:
    governor = server.agent and server.agent.power.governor
    return bool(governor and governor.power.regulation.pooled_draw_watts is not None)


def _restart_all(life: Cluster, servers: list[Server], down_seconds: int) -> None:
    for server in servers:
        server.signal(Stop.AGENT)
    for server in servers:
        down(life, server.name, "stop")
    wait(life, down_seconds)
    for server in servers:
        up(life, server.name)


def _check_minutes(life: Cluster, rack: str, draws_watts: list[float]) -> None:
    allowed_watts = life.expected.budget(rack).watts
    for end in range(_MINUTE_SECONDS, len(draws_watts) + 1):
        mean_watts = sum(draws_watts[end - _MINUTE_SECONDS : end]) / _MINUTE_SECONDS
        if mean_watts > allowed_watts:
            life.fail(
                "bound", f"{rack} drew {mean_watts:.0f} W of {allowed_watts:.0f} W for a minute"
            )
