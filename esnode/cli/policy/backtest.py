"""`esnode plan --since`: replays the agent's local history through a profile.

The agent only supplies the readings. The rules are evaluated here, by
`esnode.control.policy.backtest`.
"""

import sys
from functools import cache, partial
from typing import TYPE_CHECKING

import click
import msgspec

from esnode.base.clock import unix_seconds
from esnode.cli.policy.client import fetch_or_exit
from esnode.cli.policy.outputs import BacktestResult, BacktestRow
from esnode.cli.shared.text import echo_progress
from esnode.client import AgentEndpoint
from esnode.control.policy.backtest import backtest
from esnode.control.policy.conditions import Target
from esnode.control.policy.facts import percent
from esnode.control.policy.model import Profile
from esnode.model.documents.policies import PolicyPlan
from esnode.model.routes.node import HISTORY

if TYPE_CHECKING:
    from esnode.model.routes.route import Query

DAY_MS = 86_400_000
DAYS_MAX = 90
METRICS = {
    Target.TEMPERATURE: "gpu_temperature_celsius",
    Target.UTILIZATION: "gpu_utilization_ratio",
    Target.POWER: "gpu_power_watts",
    Target.MEMORY: "gpu_memory_used_bytes",
    Target.TOKENS_PER_WATT: "ai_tokens_per_joule",
    Target.FAILURE_RISK: "gpu_failure_risk_score",
}
"""The recorded metric of each target, without the `esnode_` prefix."""


def backtest_rows(
    endpoint: AgentEndpoint, profile: Profile, plan: PolicyPlan, since: float
) -> list[BacktestRow]:
    """Return a row for each conditional policy and selected GPU; `result` is None without data."""
    # The start of each day to read, in Unix milliseconds.
    days = range(int(1000 * since), int(1000 * unix_seconds()), DAY_MS)
    if not 0 < len(days) <= DAYS_MAX + 1:
        raise click.UsageError(f"--since must be within the last {DAYS_MAX} days.")
    read = cache(partial(_readings, endpoint, days))
    rules = {rule.name: rule for rule in profile.rules}
    rows = []
    for row in plan["rules"]:
        rule = rules[row["policy"]]
        if rule.condition is None:
            continue
        _progress(f"Backtesting {rule.name} on GPU {row['index']}")
        readings = read(rule.condition.target, row["gpu"])
        result = backtest(rule, readings, plan["dampening_seconds"]) if readings else None
        described: BacktestResult | None = msgspec.to_builtins(result)
        rows.append(
            BacktestRow(policy=row["policy"], gpu=row["gpu"], index=row["index"], result=described)
        )
    _progress("")
    return rows


def _readings(endpoint: AgentEndpoint, days: range, target: Target, gpu: str) -> dict[float, float]:
    """Return a GPU's recorded values by Unix time, in the unit that conditions use."""
    labels = "" if target is Target.TOKENS_PER_WATT else f'{{uuid="{gpu}"}}'
    values = _series(endpoint, days, METRICS[target] + labels)
    if target is Target.MEMORY:
        totals = _series(endpoint, days, f"gpu_memory_total_bytes{labels}")
    elif target is Target.UTILIZATION:
        totals = dict.fromkeys(values, 1.0)
    else:
        return values
    percentages = {at: percent(value, totals.get(at)) for at, value in values.items()}
    return {at: value for at, value in percentages.items() if value is not None}


def _series(endpoint: AgentEndpoint, days: range, selector: str) -> dict[float, float]:
    """Read each recorded day separately, because a response has a limited number of points."""

    def points(start: int, end: int, **options: int) -> dict[int, float]:
        query: Query = {"metric": f"esnode_{selector}", "from": start, "to": end, **options}
        series = fetch_or_exit(endpoint, HISTORY, query=query)["series"]
        return {at_ms: value for item in series for at_ms, value in item["points"]}

    # Over a longer period, a coarse query first finds the days that have data.
    starts = days if len(days) <= 2 else points(days.start, days.stop, step=DAY_MS)
    return {
        at_ms / 1000: value
        for start in starts
        for at_ms, value in points(start, start + DAY_MS).items()
    }


def _progress(line: str) -> None:
    if sys.stderr.isatty():
        echo_progress(line)
