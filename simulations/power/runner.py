"""Runs seeds of a power scenario in parallel. Wall time is only reported."""

from collections.abc import Callable, Sequence

from cluster.base.structs import dataclass, replace
from simulations.driver import (
    describe_exception,
    run_all,
)
from simulations.power.checker import Violation
from simulations.power.mutants import MUTANTS
from simulations.power.outcome import Outcome, Summary
from simulations.power.runs import Run
from simulations.power.scenarios import SCENARIOS
from simulations.power.site import Site


@dataclass(frozen=True, slots=True, kw_only=True)
class RunRequest:
    """Picklable parameters of one run."""

    scenario: str
    nodes: int
    seed: int
    loss_ratio: float
    mistake: str = ""


def play(ticket: RunRequest) -> Outcome:
    """Run one seed. Exceptions count as violations."""
    make = MUTANTS[ticket.mistake].make if ticket.mistake else Site
    run = Run(nodes=ticket.nodes, seed=ticket.seed, loss_ratio=ticket.loss_ratio, make=make)
    try:
        outcome = SCENARIOS[ticket.scenario].play(run)
        return replace(outcome, mistake=ticket.mistake)
    except Exception as error:
        return Outcome(
            scenario=ticket.scenario,
            nodes=ticket.nodes,
            seed=ticket.seed,
            loss_ratio=ticket.loss_ratio,
            mistake=ticket.mistake,
            violations=(Violation(0.0, "error", describe_exception(error)),),
            violations_total=1,
            virtual_seconds=0.0,
            figures={},
        )


def play_all(
    tickets: Sequence[RunRequest],
    *,
    jobs: int,
    wall_seconds: Callable[[], float],
    on_outcome: Callable[[Outcome], None] | None = None,
) -> Summary:
    """Run all tickets, passing each result to `on_outcome` in order."""
    started_at = wall_seconds()
    outcomes: list[Outcome] = []
    for outcome in run_all(play, tickets, jobs):
        outcomes.append(outcome)
        if on_outcome is not None:
            on_outcome(outcome)
    return Summary(outcomes=outcomes, wall_seconds=wall_seconds() - started_at)
