"""The JSON output of the `esnode policy` commands that add to an agent's document."""

from typing import TypedDict

from esnode.model.documents.policies import NodeDrift, PolicyPlan, PolicyStatus


class StatusOutput(PolicyStatus):
    """`esnode policy status`."""

    nodes: list[NodeDrift] | None
    """Null if the agent was asked over TCP."""


class BacktestResult(TypedDict):
    """How a policy would have behaved."""

    covered_seconds: float
    activations: int
    active_seconds: float
    flapping_seconds: float


class BacktestRow(TypedDict):
    """The backtest of a policy on one GPU; `result` is null without recorded readings."""

    policy: str
    gpu: str
    index: int | None
    result: BacktestResult | None


class PlanOutput(PolicyPlan):
    """`esnode policy plan`."""

    backtest: list[BacktestRow]
    """Printed only with `--since`."""
