"""Shifts watts between the nodes of a multi-node job, towards those with the lowest clocks.

When power is short, a rack divides it among its nodes by weight: the weight of a node's priority,
times the *gain* that it reports. A node's *need* is how many watts its GPUs take to reach a given
clock, so a node with a higher need is slower at the same cap.

A *gang* is the nodes of one job, which runs at the pace of the slowest. Each node reports
``NAME/MODEL/NEED/NODE`` as its gang, and scales its own gain by its need relative to the others'.
The scales average 1, so the job takes nothing from other nodes. No two nodes report the same text,
so agents of every release allocate them singly and agree on the targets.
"""

from collections.abc import Mapping

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.power.fair_share import ShareClaim, water_fill
from cluster.power.rows import PowerDemand

SHIFT_RATIO_MAX = 0.25
"""The largest shift, of the watts above the floor: 12 % of an H100's limit at 370 W, and 16 % at
570 W."""
_SCALE = 200
"""The integer that stands for a scale of 1, because `water_fill` divides integers."""


def gang_name(demand: PowerDemand) -> str:
    """Return the name that all nodes of a gang share; empty without a gang."""
    return demand.gang.partition("/")[0]


def balanced_demand(
    own: PowerDemand, node_id: NodeId, peers: Mapping[NodeId, PowerDemand]
) -> PowerDemand:
    """Return what a gang's node reports to one power domain, given its live peers there."""
    gain = own.gain_ratio
    if own.need_watts and (needs := _peer_needs(own, peers)):
        needs = dict(sorted((needs | {node_id: own.need_watts}).items()))
        lowest_scale = round(_SCALE * (1 - SHIFT_RATIO_MAX))
        highest_scale = round(_SCALE * (1 + SHIFT_RATIO_MAX))
        claims = [ShareClaim(need, lowest_scale, highest_scale) for need in needs.values()]
        scales = water_fill(_SCALE * len(claims), claims)
        scale = scales[list(needs).index(node_id)]
        gain = round(gain * scale / _SCALE, 3)
    gang = f"{own.gang}/{own.gpu_model}/{own.need_watts or ''}/{node_id.hex()[:6]}"
    return replace(own, gain_ratio=gain, gang=gang, gpu_model="", need_watts=None)


def _peer_needs(own: PowerDemand, peers: Mapping[NodeId, PowerDemand]) -> dict[NodeId, int]:
    """Return the needs in the gang; none if it has an older agent or another GPU model."""
    needs = {}
    for node_id, peer in peers.items():
        match peer.gang.split("/"):
            case [own.gang, own.gpu_model, need, _]:
                if need.isdecimal() and int(need) and peer.priority == own.priority:
                    needs[node_id] = int(need)
            case [own.gang, *_]:
                return {}
            case _:
                pass
    return needs
