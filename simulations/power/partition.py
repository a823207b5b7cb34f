"""Conflicting budgets signed during a partition; the lower one must win."""

from collections.abc import Callable

from cluster.base.ids import NodeId
from cluster.base.structs import dataclass
from simulations.power.site import Site

FIRST_RATIO = 0.80
SECOND_RATIO = 0.65
SETTLED_RATIO = 0.90
APART_SECONDS = 12.0
SETTLED_SECONDS = 30.0


@dataclass(slots=True)
class TwoOperators:
    """Partitions a rack and signs a different budget on each side."""

    site: Site
    until: Callable[[Callable[[], bool]], float | None]
    """Runs until a condition holds and returns the elapsed seconds."""
    to_the_lower_seconds: float | None = None
    settled_seconds: float | None = None
    alarmed_count: int = 0

    def play(self) -> None:
        """Partition the rack, heal it and resolve the conflict."""
        site = self.site
        operator = self.site.operator
        nodes = list(site.nodes.values())
        site.chance.shuffle(nodes)
        sides = nodes[: len(nodes) // 2], nodes[len(nodes) // 2 :]
        self._cut([node.node_id for node in sides[0]])
        watts = [int(ratio * site.dynamic_watts) for ratio in (FIRST_RATIO, SECOND_RATIO)]
        operator.set_two_budgets(*(budget + operator.floors_watts for budget in watts))
        site.checker.budgets_changed()
        count = operator.count
        for node in sides[1]:
            node.unheard_record = count - 2
            node.receive_records(count)
        for node in sides[0]:
            node.receive_records(count - 1)
        site.run_for(APART_SECONDS)
        site.cut(None)
        for node in sides[1]:
            node.receive_withheld_record()
        accounts = site.checker.accounts
        self.to_the_lower_seconds = self.until(
            lambda: all(max(accounts[node.node_id].budgets.values()) == watts[1] for node in nodes)
        )
        site.run_for(SETTLED_SECONDS)
        self.alarmed_count = sum(any("forks" in line for line in node.alarms) for node in nodes)
        operator.settle(int(SETTLED_RATIO * site.dynamic_watts) + operator.floors_watts)
        site.checker.budgets_changed()
        nodes[0].receive_records(operator.count)
        newest = operator.rack_config.version.sequence
        self.settled_seconds = self.until(
            lambda: all(accounts[node.node_id].complied_sequence == newest for node in nodes)
        )
        site.run_for(SETTLED_SECONDS)

    def _cut(self, side: list[NodeId]) -> None:
        self.site.cut(lambda sender, to: (sender in side) != (to in side))
