"""Runs one life in a child process, and shrinks a failing one."""

import gc
import os
import pickle
import pkgutil
import shutil
import signal
import sys
import tempfile
import traceback
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cache
from importlib import import_module
from pathlib import Path

from simulations.driver import describe_exception
from simulations.life.cluster import Cluster, Skip, Violation
from simulations.life.ending import end_life
from simulations.life.invariants import Invariants
from simulations.life.lower_bound import count_check, has_lower_bound
from simulations.life.mutants import MUTANTS
from simulations.life.operations import OPERATIONS
from simulations.life.preconditions import with_preconditions
from simulations.life.steps import (
    Step,
    arguments_of,
    draw_pauses,
    draw_steps,
    drill_steps,
    due_steps,
    opening_steps,
)

_MEMORY_FOLDER = "/dev/shm"
_CPU_SECONDS_PER_SECOND = 1.0
"""A life that needs this much CPU time for each of its seconds, its drill and its ending, hangs."""
_ENDING_SECONDS = 180
_SHRINK_RUNS_MAX = 60
_PRELOADED = (
    "esnode.cli.cluster", "esnode.cli.jobs", "esnode.cli.policy", "esnode.cli.power",
    "esnode.cli.shared", "esnode.insights.accounting", "esnode.control.policy", "esnode.power",
    "esnode.telemetry.collectors", "esnode.jobs.cluster", "esnode.jobs.migration",
    "esnode.jobs.process", "cluster.node",
)  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """Everything that determines a life."""

    seed: int
    seconds: int
    """How long operations are drawn. The ending follows."""
    steps: tuple[Step, ...] | None = None
    """Replaces the drawn operations."""
    feature: str | None = None
    """A feature that the seed uses in any case."""
    mutant: str | None = None
    is_verbose: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """How a life went."""

    servers: tuple[str, ...] = ()
    steps: tuple[Step, ...] = ()
    """Those that applied, up to the violation."""
    skipped: tuple[Step, ...] = ()
    """Those of the plan's own steps that did not apply."""
    virtual_seconds: float = 0.0
    invariant: str = ""
    """The name of the violated invariant; empty if all held."""
    violation: str = ""
    lower_bound_checks: tuple[str, ...] = ()
    """For each check of the lower bound: ``checked``, or why the rack was exempt."""


def run_life(plan: Plan) -> Result:
    """Run a life in a child process, because the sandbox cannot be undone."""
    _preload()
    parent = _MEMORY_FOLDER if os.access(_MEMORY_FOLDER, os.W_OK) else None
    folder = Path(tempfile.mkdtemp(prefix="esnode-life-", dir=parent))
    try:
        if not (pid := os.fork()):
            _run_child(plan, folder)
        _, status = os.waitpid(pid, 0)
        if status:
            cause = f"the run hung or crashed (exit status {os.waitstatus_to_exitcode(status)})"
            return Result(invariant="no-error", violation=f"no-error: {cause}")
        result: Result = pickle.loads((folder / "result").read_bytes())
        return result
    finally:
        shutil.rmtree(folder)


@cache
def _preload() -> None:
    """Import once what every child would import."""
    for name in _PRELOADED:
        for module in pkgutil.walk_packages(import_module(name).__path__, f"{name}."):
            import_module(module.name)
    gc.freeze()


def _run_child(plan: Plan, folder: Path) -> None:
    code = 1
    try:
        gc.disable()  # finalizers would run at times that depend on the parent's history
        cpu_seconds = (plan.seconds + _ENDING_SECONDS) * _CPU_SECONDS_PER_SECOND
        signal.setitimer(signal.ITIMER_VIRTUAL, cpu_seconds)
        os.chdir(folder)
        (folder / "esnode.toml").touch()
        for name in [name for name in os.environ if name.startswith("ESNODE_")]:
            del os.environ[name]
        (folder / "result").write_bytes(pickle.dumps(_live(plan, folder)))
        code = 0
    except Exception:
        traceback.print_exc()
    finally:
        os._exit(code)


def _live(plan: Plan, folder: Path) -> Result:
    """Form a cluster, apply the plan's steps and the ending, and report the first violation."""
    output = sys.stderr  # a running command replaces it

    heading: list[str] = []  # of a step that may yet be skipped

    def trace(*lines: str) -> None:
        while plan.is_verbose and heading:
            print(heading.pop(), file=output)
        if plan.is_verbose:
            for line in lines:
                print(line, file=output, flush=True)

    life = Cluster(plan.seed, folder, trace)
    if plan.mutant:
        MUTANTS[plan.mutant].inject()
    Invariants(life)
    applied: list[Step] = []
    skipped: list[Step] = []

    def apply(step: Step) -> bool:
        applied.append(step)
        heading[:] = [f"{life.now:7.1f}  > {' '.join(step)}"]
        try:
            OPERATIONS[step[0]].run(life, *arguments_of(step))
        except Skip:
            applied.pop()
            if plan.steps is not None:
                skipped.append(step)
            heading.clear()
            return False
        trace()
        if life.violations:
            raise life.violations[0]
        return True

    result = Result()
    try:
        life.form()
        result = Result(servers=tuple(server.describe() for server in life.servers.values()))
        if plan.steps is None:
            _draw_life(life, plan, apply)
        for step in plan.steps or ():
            apply(step)
        life.trace("the faults end")
        end_life(life)
    except Violation as violation:
        result = replace(result, invariant=violation.invariant, violation=str(violation))
    except Exception as error:
        trace(traceback.format_exc())
        cause: BaseException = error
        while isinstance(cause, BaseExceptionGroup):
            cause = cause.exceptions[0]
        text = describe_exception(cause if isinstance(cause, Exception) else error)
        result = replace(result, invariant="no-error", violation=f"no-error: {text}")
    seconds = _lived_seconds(life)
    return replace(
        result,
        steps=tuple(applied),
        skipped=tuple(skipped),
        virtual_seconds=seconds,
        lower_bound_checks=tuple(life.lower_bound_checks),
    )


def _lived_seconds(life: Cluster) -> float:
    """Return the virtual time without the outages."""
    return life.now - life.loop.skipped_seconds


def _draw_life(life: Cluster, plan: Plan, apply: Callable[[Step], bool]) -> None:
    """Apply the seed's opening and drill, then random operations and those that are due."""
    pauses = draw_pauses(plan.seed)

    def attempt(step: Step, *, repairs: bool = False) -> bool:
        is_applied = False
        for needed in with_preconditions(life, step, repairs=repairs):
            is_applied = apply(needed)
        if is_applied and (pause := next(pauses)):
            apply(pause)
        return is_applied

    for step in opening_steps(plan.seed):
        attempt(step)
    drill_started_seconds = _lived_seconds(life)
    for step in drill_steps(plan.seed):
        for needed in with_preconditions(life, step, repairs=True):
            apply(needed)
    # The drill does not count towards `plan.seconds`.
    drill_seconds = _lived_seconds(life) - drill_started_seconds
    due = due_steps(plan.seed)
    for step in draw_steps(plan.seed, plan.feature):
        if _lived_seconds(life) - drill_seconds < plan.seconds:
            attempt(step)
        elif not due:
            break
        if due and _lived_seconds(life) - drill_seconds >= plan.seconds / 2:
            overdue = due.pop()
            if not attempt(overdue):
                attempt(overdue, repairs=True)
    for rack, name in {server.rack: name for name, server in life.servers.items()}.items():
        if has_lower_bound(life, rack):
            apply(("saturate", name))
        else:
            count_check(life, rack)


def shrink(plan: Plan, failed: Result) -> Result:
    """Remove ever smaller runs of steps for as long as the same invariant fails."""
    size = max(1, len(failed.steps) // 2)
    runs = 0
    while size and runs < _SHRINK_RUNS_MAX:
        start = 0
        while start < len(failed.steps) and runs < _SHRINK_RUNS_MAX:
            steps = failed.steps[:start] + failed.steps[start + size :]
            result = run_life(replace(plan, steps=steps, is_verbose=False))
            runs += 1
            if result.invariant == failed.invariant:
                failed = replace(result, skipped=())
            else:
                start += size
        size //= 2
    return failed
