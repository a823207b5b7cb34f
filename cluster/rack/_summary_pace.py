"""Decides when a rack's summary is broadcast. Every node receives the summaries of all racks."""

from math import inf

from cluster.rack.model import RackState

CHECK_SECONDS = 5.0
_SUMMARIES_PER_SECOND = 8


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
        self._sent: tuple[object, float] = None, -inf

    def take_turn(self, rack: RackState, racks_count: int, now: float) -> bool:
        """Return whether to send this summary, and note that it is sent."""
        power = rack.power
        clear = rack.all_clear
        bound_watts = power.peak_watts or power.budget_watts or inf
        totals = rack.power_draw_watts, rack.power_cap_watts
        verdict = (
            (power.grade, power.is_shadow, power.budget_watts, power.peak_watts),
            [(total.value or 0) > bound_watts for total in totals],
            (rack.counts, rack.versions, rack.gpu_healthy_count),
            (clear.is_quiet, clear.is_frozen),
            [
                (one.domain_id, one.sequence, one.grade, not one.limit_watts)
                for one in clear.domains
            ],
        )
        sent, sent_seconds = self._sent
        if verdict == sent and now - sent_seconds <= summary_seconds(racks_count) - CHECK_SECONDS:
            return False
        self._sent = verdict, now
        return True
