"""The operator library: read an esnode cluster, and plan and apply changes to it.

    with Agent.connect("ssh://gpu-01") as agent:
        operator = Operator(agent)
        operator.apply(operator.plan_budget("r01", 48_000))

The names in `__all__` are the whole interface; see docs/operating/python.md.
"""

import importlib
from typing import TYPE_CHECKING

__all__ = [
    "Agent", "EsnodeError", "Incomplete", "InvalidRequest", "LogChanged", "NotAllowed", "Operator",
    "Outcome", "Plan", "Progress", "Rejected", "TimedOut", "Unreachable",
]  # fmt: skip

if TYPE_CHECKING:
    from esnode.sdk._agent import Agent
    from esnode.sdk._errors import (
        EsnodeError,
        Incomplete,
        InvalidRequest,
        LogChanged,
        NotAllowed,
        Rejected,
        TimedOut,
        Unreachable,
    )
    from esnode.sdk._operator import Operator
    from esnode.sdk._outcome import Outcome
    from esnode.sdk._plan import Plan
    from esnode.sdk._progress import Progress
else:
    _MODULES = {
        "Agent": "_agent",
        "Operator": "_operator",
        "Outcome": "_outcome",
        "Plan": "_plan",
        "Progress": "_progress",
    }

    def __getattr__(name):
        """Import on first use, because every CLI command loads this package."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(importlib.import_module(f"{__name__}.{_MODULES.get(name, '_errors')}"), name)

    def __dir__():
        return __all__
