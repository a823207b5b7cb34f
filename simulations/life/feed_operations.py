"""Fallbacks, and feeds that fail and return."""

from contextlib import suppress
from math import inf

from simulations.life.cluster import Cluster, Skip
from simulations.life.feeds import NAMES, wire
from simulations.life.operations import NODES, operation, rack_watts, wait
from simulations.life.server import Server

_NOTICE_SECONDS = {"lost": 0.0, "silent": 4.0, "unreachable": 4.0}
"""In addition to the time that any change may take to spread."""


@operation(
    "feeds", 3, node=("n1", "n2", "n1", "n2", "n3"), ratio=(0.1, 0.3), peak_ratio=(0, 0, 1.2)
)
def fallback(life: Cluster, node: str, ratio: float, peak_ratio: float) -> None:
    """Meter the feeds of a node's rack, and set a budget with a fallback."""
    server = life.running(node)
    rack = server.rack
    watts = rack_watts(life, server.rack, 0.7)
    wire(life, rack)
    wait(life, 3)
    options = f"--fallback {rack_watts(life, rack, ratio)}W --feeds {','.join(NAMES)}"
    options += f" --peak {round(watts * peak_ratio)}W" if peak_ratio else ""
    with suppress(Skip):  # the meters stay
        life.sign(server, f"power budget set {rack} {watts}W {options} --yes --wait 0s")


@operation("feeds", 0.5, node=NODES)
def remove_fallback(life: Cluster, node: str) -> None:
    """Remove the fallback of a node's rack."""
    server = life.running(node)
    config = life.config(server.rack)
    if not config or not config.fallback or config.is_removed:
        raise Skip
    command = f"power budget set {server.rack} {config.budget_watts}W --fallback none"
    life.sign(server, f"{command} --yes --wait 0s")


@operation("feeds", 5, node=NODES, state=("lost", "silent", "unreachable", "ok", "ok"))
def feed(life: Cluster, node: str, state: str) -> None:
    """Cut or restore the first feed of a node's rack."""
    server = life.server(node)
    if not any(peer.meter_tables for peer in life.rack(server.rack)):
        raise Skip
    states = wire(life, server.rack).states
    lost = life.expected.feed_lost_seconds
    if states[NAMES[0]] == state:
        raise Skip
    states[NAMES[0]] = state
    lost[server.rack] = life.now + _NOTICE_SECONDS.get(state, inf)


def restore_feeds(life: Cluster) -> None:
    """Repair every feed, and give every server its rack's meters. The fallbacks must then lift."""
    metered = (server for server in (life.servers | life.destroyed).values() if server.meter_tables)
    for rack in sorted({server.rack for server in metered}):
        wire(life, rack).states[NAMES[0]] = "ok"
    life.expected.feed_lost_seconds.clear()


def drill(life: Cluster, busy: list[Server]) -> None:
    """Cut a feed of each busy rack that has a fallback, until the invariants have checked it."""
    for server in busy:
        if (config := life.config(server.rack)) and config.fallback:
            feed(life, server.name, "lost")
            wait(life, 10)
    restore_feeds(life)
