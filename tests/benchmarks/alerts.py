"""`python -m tests.benchmarks.alerts [BASELINE]`: the cost of `cluster alerts` and health checks.

Times the agent's status document, its JSON round trip, and the command's list and table. Every
node is power-capped, and one in ten has a fault. The one request per rack is left out.

BASELINE is a checkout of another version. An idle rack of each version then runs side by side.
"""

import json
import sys
import time
from dataclasses import replace
from pathlib import Path

from cluster.base.ids import NodeId, NodeName, RackId
from cluster.status.conditions import Condition
from esnode.cli.cluster.alerts import render
from esnode.federation.status.document import ReportedNodeState
from esnode.sdk.alerts import list_alerts
from esnode.views.text.cluster_text import plain
from tests.benchmarks.rack_cpu import compare
from tests.support.builders.cluster_known import STATE, describe_cluster, known, member

RACK_NODES = 10
IDLE_SECONDS = 300


def cluster_of(count):
    members, states = [], {}
    for number in range(2, count + 1):
        node_id, rack = NodeId(number.to_bytes(16)), RackId(f"r{number // RACK_NODES:03}")
        members.append(replace(member(2), node_id=node_id, name=NodeName(f"n{number}"), rack=rack))
        conditions = [Condition.of("power_capped"), Condition.of("power_shortage")]
        if number % 10 == 0:
            conditions.insert(0, Condition.of("gpu_fault", f"Xid 79 on n{number}", "GPU-a"))
        state = replace(STATE, conditions=tuple(conditions))
        states[node_id] = ReportedNodeState(state=state, age_seconds=0.5)
    return replace(known(*members), reported=states)


def list_seconds(snapshot):
    began = time.process_time()
    render(list_alerts(json.loads(json.dumps(describe_cluster(snapshot)))), [], plain)
    return time.process_time() - began


def compare_idle(baseline):
    old, new = compare(baseline, IDLE_SECONDS)
    print(f"idle CPU per agent: {old:.2%} and {new:.2%}, ratio {new / old:.3f} (target: 1.05)")


def main():
    clusters = [cluster_of(100), cluster_of(1000)]
    rounds = [[list_seconds(cluster) for cluster in clusters] for _ in range(9)]
    small, large = map(min, zip(*rounds, strict=True))
    print(f"100 nodes {small * 1000:.1f} ms, 1,000 nodes {large * 1000:.1f} ms")
    print(f"ratio {large / small:.1f} (target: at most 12)")
    if sys.argv[1:]:
        compare_idle(Path(sys.argv[1]).resolve())


if __name__ == "__main__":
    main()
