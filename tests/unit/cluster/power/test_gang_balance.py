"""Nodes that run one synchronous training job are called a gang.

Tests how they redistribute watts among themselves, without taking any from other nodes.
"""

import random

import pytest

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.fair_share import target
from cluster.power.gangs import balanced_demand, gang_name
from cluster.power.rows import PowerDemand
from cluster.power.units import SHARES_TOTAL

BUSY = PowerDemand(demand_watts=4000, maximum_watts=4000)
NODES = [NodeId.of_public_key(bytes([number]) * 32) for number in range(3)]


def rank(need_watts, model="beef"):
    return replace(BUSY, gang="0123abcd", gpu_model=model, need_watts=need_watts)


def target_watts(*demands):
    """Let nodes with these demands exchange their reports twice, and return each one's part of
    3,000 W.
    """
    reports = {}
    for node, demand in 2 * list(zip(NODES, demands, strict=True)):
        reports[node] = balanced_demand(demand, node, reports) if demand.gpu_model else demand
        assert gang_name(reports[node]) == demand.gang
    shares = target(SHARES_TOTAL, reports, 3000)
    return [round(3000 * shares[node] / SHARES_TOTAL) for node in NODES]


@pytest.mark.parametrize(
    ("demands", "watts"),
    [
        ((rank(270), rank(330), BUSY), [900, 1100, 1000]),
        ((rank(9000), rank(11_000), BUSY), [900, 1100, 1000]),
        ((rank(100), rank(900), BUSY), [750, 1250, 1000]),
        ((rank(270), rank(330), rank(None)), [900, 1100, 1000]),
        ((rank(300), rank(300), replace(rank(None), demand_watts=600)), [1200, 1200, 600]),
        ((rank(270), rank(330), rank(300, model="cafe")), [1000] * 3),
        ((rank(270), rank(330), rank(None, model="")), [1000] * 3),
    ],
    ids=["by need", "above maximum", "bounded", "no clock", "unthrottled", "mixed", "older agent"],
)
def test_gang_divides_only_its_own_watts(demands, watts):
    assert target_watts(*demands) == watts


def test_any_gang_text_of_a_peer_leaves_the_gain_within_its_bound():
    rng, parts = random.Random(1), ["0123abcd", "beef", "", "0", "-5", "²", "٣", "9" * 15]
    for _ in range(500):
        text = "/".join(parts[: rng.randint(0, 2)] + rng.choices(parts, k=rng.randint(0, 3)))
        reported = balanced_demand(rank(300), NODES[0], {NODES[1]: replace(BUSY, gang=text)})
        assert 0.75 <= reported.gain_ratio <= 1.25
