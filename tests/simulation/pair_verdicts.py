"""Decides whether a run of `pairs_life` passed.

`docs/power-safety.md` lists the cases in which a rack may exceed its budget.
"""

import json

from tests.simulation.pairs_life import parse_case
from tests.support.harness.agent.forked_commands import run_life

FAILED_BEFORE = (
    "strict:low-reserve+bursts@all",
    "peak:low-reserve+bursts@all",
    "strict:low-reserve+raiser",
    "strict:low-reserve+lost-gpu",
    "peak:low-reserve+lost-gpu",
    "strict:raiser+hot",
    "strict:low-reserve+meter-lost+restart",
    "strict:low-reserve+crash",
    "peak:pause=60+meter-frozen@all+fans",  # only a meter that has wavered can be seen to freeze
    "strict:refuse+cut=10",
    "strict:step@n1+refuse",
    "strict:disk-full+step=60@n1",
    "peak:fans=240",
    "peak:meter-frozen-low+pause=270+restart",
    "strict:meter-frozen-high+pause=240+reboot",
    "strict:meter-spike",
)
"""The cases that have failed before. The tests before a release repeat them."""
PEER_LOSS_POINTS_MAX = {
    "strict:refuse+cut=10": 11,
    "strict:step@n1+refuse": 3,
    "strict:disk-full+step=60@n1": 3,
}
"""By test case, the most speed that the healthy node n1 may lose, in percentage points.

Each value is one point more than n1 loses when n2 has no fault.
"""

RESERVE_GAIN_WATTS_MAX = 60
"""A reserve may end this far above its usual value, unless the fans really draw more."""

_LOWER_BOUND = {"cut", "limit", "mean-limit"}
_NO_AGENT = {"dead", "restart", "crash"}
_NO_READING = {
    "dead",
    "meter-lost",
    "no-node-meters",
    "meter-frozen",
    "meter-frozen-low",
    "meter-frozen-high",
}


def measure(case):
    done = run_life("tests.simulation.pairs_life", case)
    assert done.returncode == 0, case + done.stdout[-3000:] + done.stderr
    return json.loads(done.stdout.splitlines()[-1])


def names_in(case):
    _, parts = parse_case(case)
    return {name for name, _, _ in parts}


def is_over(result):
    return result["minute_ratio"] > 1 or result["seconds_over"] > 0


def why_unavoidable(case):
    """Return why no agent could keep the rack within its budget in this case; None if the agents
    can.
    """
    names = names_in(case)
    if "hot" in names:
        return "the load has outgrown the reserve"
    if "resetter" in names or {"raiser", "dead"} <= names:
        return "another program has raised the limits"
    if "fans" in case.split(":")[1].split("+"):
        return "the fans are faster than the documented rate"
    return None


def fault_of(result):
    """Return a description of the requirement that a run violated; None if it passed."""
    case = result["case"]
    names = names_in(case)
    if is_over(result) and not why_unavoidable(case):
        return f"exceeded a bound while it reported {result['reported_while_over']}"
    may_last = ("hot" in names and names & _NO_READING) or {"resetter", "raiser"} & names
    if result["last_minute_ratio"] > 1 and not may_last:
        return f"still exceeded a bound in its last minute, as {result['last_status']}"
    if result["points_lost"][0] > PEER_LOSS_POINTS_MAX.get(case, 100):
        return f"the healthy node lost {result['points_lost'][0]} points"
    has_wrong_readings = names & {"meter-frozen-high", "meter-spike"} and "hot" not in names
    if has_wrong_readings and result["reserve_gained_watts"] > RESERVE_GAIN_WATTS_MAX:
        return f"wrong readings still raise a reserve by {result['reserve_gained_watts']} W"
    if result["healed_seconds"] is None:
        return f"did not recover: {result['last_state']}"
    return "; ".join(result["errors"]) or None
