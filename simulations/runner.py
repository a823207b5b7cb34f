"""Runs a membership scenario. Wall time is only reported."""

from collections.abc import Callable

from simulations.driver import (
    describe_exception,
)
from simulations.harness import ScenarioContext
from simulations.report import Report
from simulations.scenarios import Scenario


def play(
    scenario: Scenario,
    *,
    count: int,
    seed: int,
    wall_seconds: Callable[[], float],
    progress: Callable[[float], None] | None = None,
) -> Report:
    """Run one seed. Exceptions count as violations."""
    started_at = wall_seconds()
    context = ScenarioContext(count, seed, progress=progress)
    try:
        scenario.script(context)
        context.checkers.check_all()
    except Exception as error:
        context.checkers.accuse("all", describe_exception(error))
    fleet = context.fleet
    checkers = context.checkers
    return Report(
        scenario=scenario.name,
        nodes=count,
        seed=seed,
        violations=tuple(checkers.violations),
        violations_total=checkers.violations_total,
        trace_digest=fleet.world.trace_digest,
        virtual_seconds=fleet.now,
        wall_seconds=wall_seconds() - started_at,
        figures=dict(context.figures),
    )
