"""Controller metrics: modes, actions, skipped actions and rate limits."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from esnode.telemetry.metrics.model import ControlStats, MetricsView, Sample, families


def _each(
    get: Callable[[ControlStats], Iterable[Sample]],
) -> Callable[[MetricsView], Iterable[Sample]]:
    """Read the series that `get` extracts from the controllers' statistics."""

    def read(view: MetricsView) -> Iterator[Sample]:
        if view.control is not None:
            yield from get(view.control)

    return read


_family = partial(families, "control")

CONTROL = (
    *_family(("feature", "mode"), ("control_mode", "gauge", "1 for the controller's effective mode, including a fallback to observe.", _each(lambda c: c.modes))),
    *_family(
        ("feature",),
        ("control_paused", "gauge", "1 while an operator has paused the controller.", _each(lambda c: c.is_paused)),
        ("control_budget_remaining", "gauge", "Actions remaining in the controller's hourly rate limit.", _each(lambda c: c.budgets_remaining)),
    ),
    *_family(("feature", "mode", "result"), ("control_actions_total", "counter", "Controller actions since the agent started, including dry runs in observe mode.", _each(lambda c: c.actions_total))),
    *_family(("feature", "reason"), ("control_skipped_total", "counter", "Controller actions skipped, by reason.", _each(lambda c: c.skipped_total))),
)  # fmt: skip
