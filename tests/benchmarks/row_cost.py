"""`python -m tests.benchmarks.row_cost`: what trading watts costs in a large row of racks.

Simulated nodes run once under a rack budget alone, and once under a rack and a row budget. The
network loses 20% of their messages. The CPU time per node excludes telemetry and the simulator's
own checks.
"""

import argparse
import time

from cluster.power.fair_share import target
from cluster.power.units import SHARES_TOTAL, PowerDomainId, watts_of
from simulations.power.measure import missing_watts, wants_of
from simulations.power.nested_site import NestedSite
from simulations.power.operator import DOMAIN_ID
from simulations.power.runs import PEAK_RATIO
from simulations.power.site import Site
from simulations.power.site_operator import rack_name

WARM_UP_SECONDS, STEADY_SECONDS, SHIFT_SECONDS, STEP_SECONDS = 20, 10, 15, 0.25


class Unchecked:
    def _on_disk(self, *_):
        pass

    def _machine_changed(self, _):
        pass


class Rack(Unchecked, Site):
    def _add(self, *arguments):
        """Add a node that gossips to each peer in its rack, as a real agent and the
        row's nodes do.
        """
        node = super()._add(*arguments)
        node.racks = vars(self).setdefault("racks", {})
        node.racks[node.node_id] = rack_name(0)
        return node


class Row(Unchecked, NestedSite):
    pass


class PeakRow(Row):
    """A row in which every budget has a peak, and every node lends its unused watts
    to the others.
    """

    def _make_operator(self, *arguments):
        operator = super()._make_operator(*arguments)
        for domain_id, _, watts, _ in operator.domains.values():
            operator.set_budget(int(watts / PEAK_RATIO), domain_id, watts)
        return operator

    def _fill(self, *arguments):
        super()._fill(*arguments)
        self.world.after(1.0, self._allow_pooling)

    def _allow_pooling(self):
        for node in self.nodes.values():
            node.power.set_lending(may_lend=True)
        self.world.after(1.0, self._allow_pooling)


def measure(site, seconds, after_step=lambda: None):
    """Run the simulation, and return the messages and the CPU time of one node per second."""
    nodes, cpu_seconds = site.nodes.values(), 0.0
    before = sum(node.sent_total for node in nodes)
    for _ in range(round(seconds / STEP_SECONDS)):
        started = time.process_time()
        site.world.run_until(site.world.now + STEP_SECONDS)
        cpu_seconds += time.process_time() - started
        after_step()
    messages = sum(node.sent_total for node in nodes) - before
    return messages / len(nodes) / seconds, cpu_seconds / len(nodes) / seconds


def play(site, domain_id):
    """Move the load to other nodes.

    Return the cost at a steady load, the cost during the move, and the seconds until 90% of the
    watts have followed.
    """
    site.world.run_until(WARM_UP_SECONDS)
    steady = measure(site, STEADY_SECONDS)
    site.shift()
    watts = site.operator.domain_config(domain_id).version.watts
    aims = target(SHARES_TOTAL, {key: wants_of(node) for key, node in site.nodes.items()}, watts)
    ideal = {key: watts_of(shares, watts) for key, shares in aims.items()}
    missing = [missing_watts(site, ideal)]
    shift = measure(site, SHIFT_SECONDS, lambda: missing.append(missing_watts(site, ideal)))
    steps = next((step for step, watts in enumerate(missing) if watts <= missing[0] / 10), None)
    return steady, shift, steps and steps * STEP_SECONDS


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nodes", type=int, nargs="?", default=144)
    parser.add_argument("rack_nodes", type=int, nargs="?", default=16)
    parser.add_argument("--peak", action="store_true", help="give the row's budgets peaks")
    options = parser.parse_args()
    nodes, rack_nodes = options.nodes, options.rack_nodes
    *rack, _ = play(Rack(16, 1), DOMAIN_ID)
    site = (PeakRow if options.peak else Row)(nodes, 1, is_one_row=True, rack_nodes=rack_nodes)
    *row, seconds = play(site, PowerDomainId("site:main"))
    print(f"a row of {nodes} in racks of {rack_nodes}, against a rack of 16 (target: 3 times)")
    for name, (messages, cpu), (base_messages, base_cpu) in zip(
        ("steady", "shift"), row, rack, strict=True
    ):
        print(
            f"{name}: {messages:.0f} messages/s ({messages / base_messages:.1f} times), "
            f"{cpu:.2%} of a core ({cpu / base_cpu:.1f} times)"
        )
    if options.peak:
        return  # the ideal caps above are those of a strict budget
    print(f"90 % of the shift: {f'{seconds:g} s' if seconds else 'not reached'} (target: 15 s)")


if __name__ == "__main__":
    main()
