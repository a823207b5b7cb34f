"""The operator library: read an esnode cluster, and plan and apply changes to it.

    with Agent.connect("ssh://gpu-01") as agent:
        operator = Operator(agent)
        operator.apply(operator.plan_budget("r01", 48_000))

The names in `__all__` are the whole interface; see docs/cluster/python.md.
"""

import importlib
from typing import TYPE_CHECKING

__all__ = [
    "Agent", "EsnodeError", "Incomplete", "InvalidRequest", "LogChanged", "NotAllowed", "Operator",
    "Outcome", "Plan", "Progress", "Rejected", "TimedOut", "Unreachable",
]  # fmt: skip

if TYPE_CHECKING:
    from esnode.sdk.agent import Agent
    from esnode.sdk.base.errors import (
        EsnodeError,
        Incomplete,
        InvalidRequest,
        LogChanged,
        NotAllowed,
        Rejected,
        TimedOut,
        Unreachable,
    )
    from esnode.sdk.base.outcome import Outcome
    from esnode.sdk.base.plan import Plan
    from esnode.sdk.base.progress import Progress
    from esnode.sdk.operator import Operator
else:
    _MODULES = {
        "Agent": "agent",
        "Operator": "operator",
        "Outcome": "base.outcome",
        "Plan": "base.plan",
        "Progress": "base.progress",
    }

    def __getattr__(name):
        """Import on first use, because every CLI command loads this package."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        module = _MODULES.get(name, "base.errors")
        return getattr(importlib.import_module(f"{__name__}.{module}"), name)

    def __dir__():
        return __all__
