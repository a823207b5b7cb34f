"""Decides when a rack's summary is broadcast. Every node receives the summaries of all racks.

A *summary* is the record in which one node of a rack tells the rest of the cluster about that
rack's health and power. The traffic grows with the number of racks, so large clusters send
summaries less often. The *verdict* is the part of a summary whose change must not wait, such as
whether the budget is enforced. An *all-clear* is the part that says that nothing in the rack needs
attention.
"""

from math import inf

from cluster.status.model import RackState

CHECK_SECONDS = 5.0
"""How often a node checks whether its rack's summary is due."""
_SUMMARIES_PER_SECOND = 8
"""The summaries per second that the racks send together while no verdict changes."""


def summary_seconds(racks_count: int) -> float:
    """Return the longest time between a rack's summaries, which bounds each node's traffic."""
    return max(CHECK_SECONDS, racks_count / _SUMMARIES_PER_SECOND)


def is_paced(racks_count: int) -> bool:
    """Whether a cluster is large enough for slower summaries, which then carry an all-clear."""
    return summary_seconds(racks_count) > CHECK_SECONDS


def summary_age_seconds_max(racks_count: int) -> float:
    """Return the age beyond which the next summary is overdue."""
    return summary_seconds(racks_count) + 3 * CHECK_SECONDS


class SummaryPace:
    """Sends a change of the verdict at the next check, and new readings less often."""

    def __init__(self) -> None:
        self._sent_verdict: object = None
        self._sent_seconds = -inf

    def take_turn(self, rack: RackState, racks_count: int, now: float) -> bool:
        """Return whether to send this summary, and note that it is sent."""
        verdict = _verdict_of(rack)
        # Waiting for the next check must not exceed the longest time between summaries.
        can_wait = now - self._sent_seconds <= summary_seconds(racks_count) - CHECK_SECONDS
        if verdict == self._sent_verdict and can_wait:
            return False
        self._sent_verdict = verdict
        self._sent_seconds = now
        return True


def _verdict_of(rack: RackState) -> object:
    """Return the facts of a summary whose change is urgent, for comparison only."""
    power = rack.power
    clear = rack.all_clear
    bound_watts = power.peak_watts or power.budget_watts or inf
    totals = (rack.power_draw_watts, rack.power_cap_watts)
    return (
        (power.grade, power.is_shadow, power.budget_watts, power.peak_watts),
        [(total.value or 0) > bound_watts for total in totals],
        (rack.counts, rack.versions, rack.gpu_healthy_count),
        (clear.is_quiet, clear.is_frozen),
        [
            (domain.domain_id, domain.sequence, domain.grade, not domain.limit_watts)
            for domain in clear.domains
        ],
    )
