"""Divides a temporary limit over racks.

A *temporary limit* lowers power budgets for a period, for example during a demand-response event.
An operator may give one total for several racks. No rack can go below its *floors*, the power that
is always reserved for its nodes.
"""

from collections.abc import Sequence
from fractions import Fraction
from typing import NamedTuple

from cluster.power.domain_ids import domain_argument
from cluster.power.fair_share import split
from cluster.power.ledger.domain_config import DomainConfig


class RackTarget(NamedTuple):
    """One rack's limit."""

    config: DomainConfig
    watts: int

    @property
    def rack(self) -> str:
        """The rack's name, or the full name of another domain."""
        return domain_argument(self.config.domain_id)

    @property
    def reachable_watts(self) -> int:
        """The limit, or the lowest that floors and margin permit if that is higher."""
        return max(self.watts, self.config.layout.lowest_budget_watts)


def target_watts(budget_watts: int, target: int | Fraction) -> int:
    """Return a target in watts, given as watts or as the fraction of a budget to shed."""
    return target if isinstance(target, int) else int(budget_watts * (1 - target))


def divide_limit(configs: Sequence[DomainConfig], target: int | Fraction) -> list[RackTarget]:
    """Divide a total in proportion to the budgets above the floors.

    A total below the floors is divided in proportion to them, so every rack reports it as unmet.
    """
    total = target_watts(sum(config.budget_watts for config in configs), target)
    lowest = [min(config.layout.lowest_budget_watts, config.budget_watts) for config in configs]
    above = [config.budget_watts - low for config, low in zip(configs, lowest, strict=True)]
    if total < sum(lowest) or not any(above):
        parts = split(total, lowest)
    else:
        extras = split(total - sum(lowest), above)
        parts = tuple(low + extra for low, extra in zip(lowest, extras, strict=True))
    return [RackTarget(config, watts) for config, watts in zip(configs, parts, strict=True)]
