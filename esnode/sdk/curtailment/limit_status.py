"""Reads temporary limits, and waits until racks meet one."""

from collections.abc import Collection, Mapping

from cluster.power.domain_ids import domain_id_of, is_rack_domain
from esnode.base.inputs.errors import shortened
from esnode.base.times import utc_text
from esnode.client import AgentEndpoint
from esnode.client.routes import fetch
from esnode.model.documents.limits import LimitDocument, LimitList
from esnode.model.routes.power import LIMITS
from esnode.power.report.status_limits import OVER
from esnode.sdk.base.errors import InvalidRequest, Rejected, TimedOut
from esnode.sdk.base.progress import OnProgress, poll
from esnode.sdk.base.rollout import LimitGoal
from esnode.sdk.base.watch import Watch


def fetch_limits(endpoint: AgentEndpoint) -> LimitList:
    """Fetch the limits that an agent knows."""
    return fetch(endpoint, LIMITS)


def find_limit(ids: Collection[str], text: str) -> str:
    """Return the ID that starts with `text`."""
    matches = [limit_id for limit_id in ids if text and limit_id.startswith(text.lower())]
    if len(matches) != 1:
        problem = "several limits start with" if matches else "there is no limit"
        raise InvalidRequest(f"{problem} {shortened(text)!r}; see `esnode power limit list --all`")
    return matches[0]


class Compliance(Watch):
    """Tracks which racks have reported that they are within a limit."""

    def __init__(self, endpoint: AgentEndpoint, rack_watts: Mapping[str, int]) -> None:
        goals = (LimitGoal(domain_id_of(rack), watts) for rack, watts in rack_watts.items())
        are_racks = all(is_rack_domain(domain_id_of(rack)) for rack in rack_watts)
        noun = "racks" if are_racks else "power domains"
        super().__init__(endpoint, goals, f"{noun} are within the limit")
        self._racks = list(rack_watts)

    def failure(self, last_line: str) -> TimedOut:
        """Return the error for a wait that ended with this progress line."""
        return TimedOut(
            *(
                f"{rack} is not within its limit yet: {result.reason or last_line}"
                for rack, result in zip(self._racks, self.results, strict=True)
                if not result.holds
            )
        )


def wait_for_limit(
    endpoint: AgentEndpoint, text: str, seconds: float, on_progress: OnProgress | None
) -> LimitDocument:
    """Wait until a limit is active and every rack is within it."""
    known = {document["id"]: document for document in fetch_limits(endpoint)["limits"]}
    limit = known[find_limit(known, text)]
    compliance = Compliance(endpoint, limit["rack_watts"])

    def check() -> tuple[bool, str]:
        nonlocal limit
        limit_id = limit["id"]
        limits = fetch_limits(endpoint)["limits"]
        current = next((other for other in limits if other["id"] == limit_id), None)
        if current is None or current["state"] in (*OVER, "recovering"):
            raise Rejected(f"limit {limit_id} has ended, was cancelled, or its key was revoked")
        limit = current
        if limit["state"] != "active":
            return False, f"the limit starts at {utc_text(limit['start_unix_seconds'])}"
        return compliance.check()

    is_met, line = poll(check, seconds, on_progress)
    if not is_met:
        raise compliance.failure(line)
    return limit
