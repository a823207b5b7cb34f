"""Assembles the inputs of a forecast: the budget, the demand, other budgets and a lost feed.

Previews, `predict_slowdown`, `power status`, `report` and the advice on strict budgets all describe
their question as a `Scenario`. No other module of the library calls `forecast`, so the same
question gets the same answer everywhere.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Literal

from cluster.base.ids import NodeId
from cluster.power.domain_ids import is_rack_domain
from cluster.power.ledger.commands import GenesisCommand
from cluster.power.ledger.domain_config import DomainConfig
from cluster.power.ledger.fallback import Fallback
from cluster.power.ledger.layout import Layout
from esnode.client import AgentEndpoint
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.forecast.domain_part import NO_BURSTS, Setting, rack_part
from esnode.power.forecast.forecast import Forecast, forecast
from esnode.power.forecast.prediction_cache import PredictionCache
from esnode.power.forecast.premises import lifted
from esnode.power.forecast.rack import (
    Demands,
    at_full_load,
    node_slots,
    thinned,
)
from esnode.power.site.changes import occupied_layout
from esnode.power.wiring.ids import is_circuit_domain
from esnode.sdk.base.context import PowerContext
from esnode.sdk.forecast.demand import (
    NodeReading,
    known_demands,
    read_present_load,
)
from esnode.sdk.forecast.lost_feed import LostFeed, under_budgets


@dataclass(frozen=True)
class Scenario:
    """A budget, and the readings of the nodes whose work would run under that budget."""

    setting: Setting
    readings: Mapping[NodeId, NodeReading]
    fixed_setting: Setting | None = None
    """The budget for fixed limits, if different: in a row, what busy racks leave to this rack."""
    site_limits: Literal["kept", "lifted", "as_read"] = "kept"
    """Whether GPU limits that were set outside esnode stay in force. With `as_read`, the demand
    that those limits hide is not estimated."""
    is_thinned: bool = False
    """Whether to replay only a sample of the steps, which bounds the time for a long record."""
    cache: PredictionCache | None = None

    @cached_property
    def demands(self) -> Demands:
        """The demand of the readable nodes, as the model replays it."""
        demands: Demands = known_demands(self.readings)
        if self.site_limits == "as_read":
            demands = demands_as_read(self.readings)
        return self.prepared(demands)

    @cached_property
    def expected(self) -> Forecast:
        """The forecast for the demand that was read."""
        return forecast(
            self.setting, self.demands, fixed_setting=self.fixed_setting, cache=self.cache
        )

    def prepared(self, demands: Demands) -> Demands:
        """Lift the site's limits from a demand and thin its steps, as this scenario asks."""
        if self.site_limits == "lifted":
            demands = lifted(demands)
        return thinned(demands) if self.is_thinned else demands


def read_scenario(
    socket: AgentEndpoint, machines: Sequence[InventoryNode], setting: Setting
) -> Scenario:
    """Read the present demand of a budget's nodes."""
    return Scenario(setting, read_slots(socket, machines, setting.layout))


def demands_as_read(readings: Mapping[NodeId, NodeReading]) -> Demands:
    """Return the nodes' demand, without an estimate of what the site's own limits hid."""
    return {key: reading.demand for key, reading in readings.items() if reading.demand}


def read_slots(
    socket: AgentEndpoint, machines: Sequence[InventoryNode], layout: Layout
) -> dict[NodeId, NodeReading]:
    """Read the present demand of the nodes that have slots."""
    slot_node_ids = {slot.node_id for slot in node_slots(layout)}
    # The socket has both roles: it answers for the local node, and relays requests to the others.
    return read_present_load(
        socket, socket, (node for node in machines if node.node_id in slot_node_ids)
    )


def overlapping_domains(
    configs: Iterable[DomainConfig], domains: Collection[DomainConfig | GenesisCommand]
) -> list[DomainConfig]:
    """Return the domains that have a node of `domains`, including those themselves."""
    nodes = {slot.node_id for domain in domains for slot in domain.slots}
    return [config for config in configs if not nodes.isdisjoint(config.holders)]


def setting_of(config: DomainConfig) -> Setting:
    """Return a domain's present layout and budget."""
    setting = Setting(occupied_layout(config), config.budget_watts, config.peak_watts)
    return setting.with_fallback(config.fallback)


def limit_setting(config: DomainConfig, watts: int, *, is_mean: bool) -> Setting:
    """Return a domain's setting under a temporary limit on its caps, or on its mean draw."""
    layout = occupied_layout(config)
    watts = min(watts, config.budget_watts)
    if is_mean:
        return Setting(layout, watts, config.peak_watts or config.budget_watts, NO_BURSTS)
    return Setting(layout, max(layout.lowest_budget_watts, watts))


def fallback_setting(layout: Layout, fallback: Fallback) -> Setting:
    """Return the setting of a fallback alone, whatever the domain's budget is."""
    peak_watts = fallback.peak_watts if fallback.peak_watts > fallback.watts else None
    return Setting(layout, fallback.watts, peak_watts, NO_BURSTS)


def forecast_lost_feed(
    lost_feed: LostFeed, all_feeds: Setting, demands: Demands, added: int
) -> Forecast:
    """Forecast a rack with `added` more nodes, under every fallback that a lost feed triggers."""
    demands = under_budgets(demands, lost_feed.fallbacks)
    return forecast(lost_feed.after(all_feeds), demands, added=added)


def read_overlapping(
    socket: AgentEndpoint, context: PowerContext, config: DomainConfig, rack: Setting | None
) -> tuple[Scenario, Scenario]:
    """Read the scenarios under the budget of another domain, such as a row.

    With a planned `rack`, they cover that rack's nodes, at the part of the domain's budget that
    the other racks leave them. Otherwise they cover all nodes of the domain. In the first scenario
    the other racks run their present load, and in the second they are fully busy.
    """
    domain = read_scenario(socket, context.machines, setting_of(config))
    if rack is None or is_circuit_domain(config.domain_id):  # a circuit has only part of a rack
        return domain, domain
    node_ids = {slot.node_id for slot in node_slots(rack.layout)}
    members = {key: reading for key, reading in domain.readings.items() if key in node_ids}
    other_racks = [
        setting_of(other)
        for other in overlapping_domains(context.domain_configs.values(), [config])
        if is_rack_domain(other.domain_id) and node_ids.isdisjoint(other.holders)
    ]
    present, busy = (
        Scenario(rack_part(rack, domain.setting, other_racks, demands), members)
        for demands in (domain.demands, at_full_load(domain.demands))
    )
    return present, busy
