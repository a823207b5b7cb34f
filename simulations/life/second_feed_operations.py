"""A rack that exceeds its breakers' ratings while all feeds work, and what counts against it."""

from contextlib import suppress
from dataclasses import replace

from esnode.drivers.simulated.physics import chassis_power_watts
from simulations.life import operations
from simulations.life.breaker_checks import is_raised, overloads, possible_draws
from simulations.life.cabling import CONTINUOUS_RATIO
from simulations.life.cabling_operations import apply_file, sized_cabling
from simulations.life.circuits import Circuits
from simulations.life.cluster import Cluster, Skip
from simulations.life.feed_operations import feed, restore_feeds
from simulations.life.feeds import wire
from simulations.life.operations import NODES, operation, wait

RACK = "r01"
_ABSENT_SECONDS = 18
"""Peers have missed an agent, and have made up for its node, after this long."""
_SETTLE_SECONDS = 12
_MINUTE_SECONDS = 60


@operation(
    "second-feed",
    2,
    node=NODES,
    style=("dual", "dual", "triple", "listed"),
    variant=(1, 2, 3),
    busway=("none", "none", "shared", "each"),
    weakest=("bank", "feed"),
    form=("a", "b", "b"),
)
def second_feed(
    life: Cluster, node: str, style: str, variant: int, busway: str, weakest: str, form: str
) -> None:
    """Like cable, but r01 has its full rating as its budget and, for ``b``, a peak above that."""
    cabling = sized_cabling(life, node, style, variant, busway, weakest, "peak")
    if not life.rack(RACK):
        raise Skip
    if len(wire(life, RACK, cabling.meters).states) < len(cabling.meters):
        raise Skip  # the rack already has two meters
    wait(life, 3)
    with suppress(Skip):
        apply_file(life, node, replace(cabling, second_feeds={RACK: form}))


@operation("second-feed", 10, state=("lost", "silent"), load_ratio=(0.0, 0.0, 1.0))
def lose_second_feed(life: Cluster, state: str, load_ratio: float) -> None:
    """Let a feed of r01 fail. Idle nodes have the highest caps, and busy ones the highest mean."""
    circuits = _applied(life)
    for server in life.rack(RACK):
        operations.load(life, server.name, load_ratio)
    wait(life, _SETTLE_SECONDS)
    with suppress(Skip):
        feed(life, life.rack(RACK)[0].name, state)
    wait(life, _SETTLE_SECONDS)
    if load_ratio and _is_whole(life):
        _check_minute(life, circuits)


def _is_whole(life: Cluster) -> bool:
    """Whether every server of the rack has a slot, and an enforcing agent that hears its peers."""
    return not life.network.isolated and all(
        server.agent and not server.is_observing and life.has_slot(server)
        for server in life.rack(RACK)
    )


def _check_minute(life: Cluster, circuits: Circuits) -> None:
    """On one feed, a minute's mean current is within each continuous rating."""
    servers = life.rack(RACK)
    if any(gpu.faults for server in servers for gpu in server.hardware.gpus):
        return  # without its own meter, a node's part of a circuit is only an estimate
    joules = {f"{RACK}/{server.name}": 0.0 for server in servers}
    for _ in range(_MINUTE_SECONDS):
        wait(life, 1)
        for server in servers:
            joules[f"{RACK}/{server.name}"] += chassis_power_watts(server.hardware.machine)
    watts = {name: total / _MINUTE_SECONDS for name, total in joules.items()}
    for breaker, problem in overloads(circuits, watts, CONTINUOUS_RATIO, [RACK]).items():
        if breaker.device.startswith(RACK):
            life.fail("bound", f"for a minute on one feed, {problem}")


@operation("second-feed", 5, node=("n1", "n2"), how=("stop", "kill"))
def lose_agent(life: Cluster, node: str, how: str) -> None:
    """End an agent of r01, and then a feed. The others must bring the caps within the ratings."""
    circuits = _applied(life)
    servers = life.rack(RACK)
    if not _is_whole(life):
        raise Skip
    life.running(node)
    for server in servers:
        operations.load(life, server.name, 0.0)
    wait(life, _SETTLE_SECONDS)
    operations.down(life, node, how)
    wait(life, _ABSENT_SECONDS)
    with suppress(Skip):  # a feed is lost already
        feed(life, node, "lost")
    wait(life, _SETTLE_SECONDS)
    watts = possible_draws(life, circuits, life.has_slot)
    for problem in overloads(circuits, watts, 1.0, restored=[RACK]).values():
        life.fail("bound", f"the agent of {node} is absent, and {problem}")


@operation("second-feed", 3, node=NODES)
def rehearse(life: Cluster, node: str) -> None:
    """Rehearse a lost feed of r01. If that succeeds, the caps must fit the ratings."""
    circuits = _applied(life)
    command = f"power limit add {RACK} --lost-feed --for 10s --reason drill --yes --wait 9s"
    if life.sign(life.running(node), command).exit_code == 0:
        watts = possible_draws(life, circuits, life.has_slot)
        for problem in overloads(circuits, watts, 1.0, restored=[RACK]).values():
            life.fail("true-exit", f"the rehearsal succeeds, but {problem}")
    wait(life, 17)  # the other checks do not know of this limit


def drill_second_feed(life: Cluster) -> None:
    """Cut a feed of a rack that still uses its second one, whatever its life has been."""
    with suppress(Skip):
        lose_second_feed(life, "lost", 0.0)
        restore_feeds(life)


def _applied(life: Cluster) -> Circuits:
    """Return the circuits of a rack that uses its second feed, as its site file left them."""
    config = life.config(RACK)
    if config is None or config.is_removed or not life.rack(RACK):
        raise Skip
    if not (config.fallback and config.fallback.restores_rating) or life.destroyed:
        raise Skip
    for circuits in life.expected.phases:
        is_applied = circuits.applied_seconds <= life.now and not is_raised(life, circuits)
        if is_applied and circuits.cabling and circuits.cabling.second_feeds:
            return circuits
    raise Skip
