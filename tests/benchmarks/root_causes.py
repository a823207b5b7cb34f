"""`python -m tests.benchmarks.root_causes`: how often the root-cause analysis ranks the true cause
of a simulated fault first.
"""

from itertools import pairwise

from esnode.insights.aiops.model import Cause
from esnode.model.readings.thermal_severity import SLOWDOWN_BITS
from tests.support.harness.control.slowdowns import FAULTS, run_scenario

SEEDS = 20


def predecessor_cause(snapshots, has_pod_event):
    """Return the root cause that esnode-core, the earlier program that esnode replaces, would name.

    Where esnode-core guessed pod events from the load average, this uses the real events.
    """
    has_loss = False
    for before, now in pairwise(snapshots):
        rates = now.rates
        has_loss |= bool(rates.interfaces[0].drops_per_second or rates.tcp_retransmission_ratio)
        old, new = before.gpus[0].reading, now.gpus[0].reading
        if old.utilization_ratio > max(0.5, new.utilization_ratio + 0.2):
            if has_loss:
                return Cause.NETWORK
            if set(new.throttle_reasons) & set(SLOWDOWN_BITS):
                return Cause.THERMAL
            if has_pod_event:
                return Cause.KUBERNETES
    return None


def main():
    for setting in ("alone", "irrelevant", "overlapping", "coincident"):
        runs = list(FAULTS) * SEEDS
        ours = theirs = 0
        for seed, fault in enumerate(runs):
            node, right = run_scenario(fault, setting, seed)
            ours += bool(node.incidents) and node.incidents[0].causes[0].cause in right
            has_pod_event = fault == "pod" or setting == "irrelevant"
            theirs += predecessor_cause(node.snapshots, has_pod_event) in right
        count = len(runs)
        print(
            f"{setting}: esnode {ours / count:.1%}, esnode-core {theirs / count:.1%} of {count}",
            flush=True,
        )


if __name__ == "__main__":
    main()
