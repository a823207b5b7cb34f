"""Reads the status documents by which goals are judged.

A *goal* is the effect that a signed change should have, such as an enforced budget. `Watch` fetches
the right document for each goal, and `rollout` judges it. Power documents list their domains under
the legacy key `currencies`.
"""

from collections.abc import Callable, Iterable
from functools import cache

from cluster.power.domain_ids import domain_argument
from esnode.client import AgentEndpoint, problems_query
from esnode.client.routes import fetch
from esnode.model.documents.cluster import ClusterStatus
from esnode.model.documents.rack_power import PowerDocument
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.power.site.names import name_in_file
from esnode.sdk.base.context import is_complete_view, read_power, read_rack_power
from esnode.sdk.base.rollout import (
    ClusterGoal,
    Goal,
    LimitGoal,
    RetirementGoal,
    Rollout,
    SiteGoal,
    rollout,
)


class Watch:
    """Follows goals until each is final. `summary` completes a progress line, "2 of 3 ..."."""

    def __init__(self, endpoint: AgentEndpoint, goals: Iterable[Goal], summary: str = "") -> None:
        self._endpoint = endpoint
        self._summary = summary
        self.goals = list(goals)
        self.results = [Rollout(reason="")] * len(self.goals)

    def check(self) -> tuple[bool, str]:
        """Read the open goals; return whether none remains, and a progress line."""
        read = cache(self._read_power)
        for position, goal in enumerate(self.goals):
            if not self.results[position].is_final:
                self.results[position] = rollout(goal, self._document(goal, read))
        waiting = [
            (goal, result)
            for goal, result in zip(self.goals, self.results, strict=True)
            if not result.is_final
        ]
        count = self._count_text()
        if not waiting:
            return True, count if self._summary else self.results[-1].reason
        goal, result = waiting[0]
        if not self._summary:
            return False, result.reason
        name = "" if isinstance(goal, ClusterGoal) else f"{name_in_file(goal.domain_id)}: "
        return False, f"{count}; {name}{result.reason}"

    def _count_text(self) -> str:
        """Count the goals that hold. Those in shadow mode are not meant to, so they stand apart."""
        expected = [result for result in self.results if result.holds or not result.is_shadow]
        held = f"{sum(result.holds for result in expected)} of {len(expected)}"
        shadow_count = len(self.results) - len(expected)
        if not shadow_count:
            return f"{held} {self._summary}"
        subject = "1 budget is" if shadow_count == 1 else f"{shadow_count} budgets are"
        shadow = f"{subject} set in shadow mode (observed, not enforced)"
        return f"{shadow}; {held} other {self._summary}" if expected else shadow

    def _read_power(self, name: str) -> PowerDocument:
        """Fetch the power document of a rack or domain or, for "", that of the agent's own node."""
        return read_rack_power(self._endpoint, name, "") if name else read_power(self._endpoint)

    def _document(
        self, goal: Goal, read: Callable[[str], PowerDocument]
    ) -> ClusterStatus | PowerDocument:
        """Return the document that shows a goal's progress, preferring the agent's own."""
        if isinstance(goal, ClusterGoal):
            racks = () if isinstance(goal, SiteGoal) else goal.racks
            query = None if racks is None else problems_query(*racks)
            return fetch(self._endpoint, CLUSTER_STATUS, query=query)

        # `read("")` returns the local agent's power document, and `read(name)` that of a domain.
        local = read("")
        name = domain_argument(goal.domain_id)
        is_local = name == local["rack"] or isinstance(goal, RetirementGoal)
        if isinstance(goal, LimitGoal) and not is_local and rollout(goal, local).holds:
            # Status commands see other racks a moment later, and must not contradict this wait.
            for domain in read(name)["currencies"]:
                limit = domain.get("limit")
                if domain["grade"] != "C" and limit and limit["is_met"] is False:
                    return read(name)
        if is_local or is_complete_view(local, goal.domain_id):
            return local
        domain_document = read(name)
        return domain_document if domain_document["currencies"] else local
