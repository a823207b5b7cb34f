"""Follow a utility's demand-response signal: demand_response.py RACK < signal.json.

    {"event": "EV-17", "revision": 1, "status": "active", "limit_watts": 12000,
     "start": "2027-01-15T17:00:00Z", "end": "2027-01-15T20:00:00Z"}

The status is `active`, `cancelled` or `completed`. Run the script for every signal, one at a time.
It keeps no state: the event and its revision are in the reason of the limit.
"""

import re
import sys
from datetime import UTC, datetime
from typing import Annotated, Literal

import msgspec

from esnode.sdk import Agent, EsnodeError, Operator

ZonedTime = Annotated[datetime, msgspec.Meta(tz=True)]


class Signal(msgspec.Struct):
    """One message of the utility. A changed event has a higher revision."""

    event: Annotated[str, msgspec.Meta(pattern=r"^[\w.-]{1,64}$")]
    revision: Annotated[int, msgspec.Meta(ge=0)]
    status: Literal["active", "cancelled", "completed"]
    limit_watts: int
    start: ZonedTime
    end: ZonedTime


def follow(operator: Operator, rack: str, signal: Signal) -> str:
    """Make the rack's limits match a signal, and return what now holds."""
    prefix = f"demand response {signal.event} revision "
    limits = {
        int(match[1]): limit
        for limit in operator.agent.limits(include_ended=True)
        if (match := re.fullmatch(re.escape(prefix) + r"(\d+)", limit["reason"]))
        and rack in limit["rack_watts"]
    }
    if signal.revision < max(limits, default=0):
        return "ignored: a later revision has arrived already"

    now = datetime.now(UTC)
    if signal.status != "active" or signal.end <= now:
        operator.apply(operator.plan_limit_cancellation([one["id"] for one in limits.values()]))
        return "the event is over"

    if current := limits.pop(signal.revision, None):  # a repeated signal
        limit_id = current["id"]
        if current["state"] in ("cancelled", "ended"):
            return f"ignored: limit {limit_id} is {current['state']}"
    else:
        plan = operator.plan_limit(
            rack,
            signal.limit_watts,
            start=signal.start,
            until=signal.end,
            reason=f"{prefix}{signal.revision}",
        )
        print(plan)
        limit_id = operator.apply(plan, timeout_seconds=0).limit_id or ""

    # Earlier revisions are cancelled only now, so that the rack is never without a limit.
    operator.apply(operator.plan_limit_cancellation([one["id"] for one in limits.values()]))
    if signal.start > now:
        return f"limit {limit_id} is scheduled"
    operator.agent.wait_for_limit(limit_id, timeout_seconds=120)
    return f"limit {limit_id} is met"


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: demand_response.py RACK < signal.json")
    try:
        message = msgspec.json.decode(sys.stdin.read(), type=Signal)
        with Agent.connect() as agent:
            print(follow(Operator(agent), sys.argv[1], message))
    except (EsnodeError, msgspec.DecodeError) as error:
        sys.exit(f"demand_response.py: {error}")
