"""What moving a job would do to this node's rack, from the agent's present state."""

from collections.abc import Collection
from typing import TYPE_CHECKING, NamedTuple

from cluster.base.ids import NodeId
from cluster.power.domain_ids import is_rack_domain
from esnode.power.node.controller import PowerController
from esnode.power.node.view import gossiped_rack, power_status_of
from esnode.power.report.headroom import live_reports, unclaimed_watts

if TYPE_CHECKING:
    from esnode.power.forecast.job_move import Arrival, Departure, RackLoad


class _Survey(NamedTuple):
    node_id: NodeId
    load: RackLoad
    unclaimed_above_watts: int | None
    """The least that a budget shared with other racks has to spare; None without such a budget."""


class JobMoves:
    """Forecasts for the migration of jobs. Each is None if this node cannot tell."""

    def __init__(self, controller: PowerController) -> None:
        self._controller = controller

    def departure(self, positions: Collection[int]) -> Departure | None:
        """Forecast the rack without the job on these GPUs of the snapshot."""
        survey = self._survey()
        return None if survey is None else survey.load.departure(survey.node_id, positions)

    def arrival(
        self, allocated: Collection[int], gpu_count: int, demand_ratio: float
    ) -> Arrival | None:
        """Forecast a new job on this node, whose jobs hold the `allocated` GPUs."""
        if (survey := self._survey()) is None or survey.node_id not in survey.load.demands:
            return None
        if survey.unclaimed_above_watts is not None:
            # What other racks would lose is unknown here, so their row must have room for the job.
            node = survey.load.demands[survey.node_id]
            job_watts = (node.highest_watts - node.lowest_watts) * gpu_count / len(node.gpus)
            if job_watts > survey.unclaimed_above_watts:
                return None
        return survey.load.arrival(survey.node_id, allocated, gpu_count, demand_ratio)

    def _survey(self) -> _Survey | None:
        """Return None unless this node trades power."""
        from esnode.power.forecast.domain_part import Setting
        from esnode.power.forecast.job_move import RackLoad
        from esnode.power.site.changes import occupied_layout

        rack = gossiped_rack(self._controller)
        status = power_status_of(self._controller)
        if not (rack and status.view and status.node_id) or status.view.demand.is_fixed:
            return None
        members = {slot.node_id for slot in rack.layout.slots}
        settings = {status.rack: Setting(rack.layout, rack.budget_watts, rack.peak_watts)}
        unclaimed_above = []
        for domain_id, config in status.domain_configs.items():
            if is_rack_domain(domain_id) or members.isdisjoint(config.holders):
                continue
            if members.issuperset(config.holders):
                layout = occupied_layout(config)
                settings[domain_id] = Setting(layout, config.budget_watts, config.peak_watts)
            else:
                unclaimed_above.append(unclaimed_watts(live_reports(status, domain_id)) or 0)
        load = RackLoad(rack.demands, settings)
        return _Survey(status.node_id, load, min(unclaimed_above, default=None))
