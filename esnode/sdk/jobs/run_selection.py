"""Decides which of a user's runs a name, a pattern or `--me` stands for. No I/O.

Every command that judges or repeats a set of runs uses this rule, so `job resume` repeats exactly
the failures that `job wait` reports. An ID is not subject to the rule.

A run counts unless it is corrected, old, or cancelled:

- A later job *corrects* an unsuccessful run if it was submitted after that run's end, and has the
  same command, folder and variables, or the same name by the user's choice. The runs of a sweep may
  share a name, so a name does not correct while several runs were using it side by side.
- A run is *old* if it ended over an hour before the first awaited submission: that of the earliest
  unfinished run, or else of the latest run.
"""

import math
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import NamedTuple

OLD_SECONDS = 3600.0
_LOOP_SECONDS = 5.0
"""Submissions this close come from one loop, even if each run has ended before the next began."""


class Run(NamedTuple):
    """One job of the user. Times are Unix seconds, on the same clock for all runs."""

    id: str
    name: str
    submitted_seconds: float
    ended_seconds: float = math.inf
    """When the run ended or was cancelled; infinite until then, and if that is unknown."""
    is_unfinished: bool = False
    is_unsuccessful: bool = False
    is_cancelled: bool = False


class Recipe(NamedTuple):
    """What a run was submitted with."""

    has_chosen_name: bool
    """The name is not the default, which all runs of one program have."""
    work: object
    """Equal for two runs with the same command, folder and variables."""


class RunSelection(NamedTuple):
    """The runs that count, and the unsuccessful ones that do not, in order of submission."""

    runs: list[Run]
    corrected: dict[Run, Run]
    """The correction of each corrected run."""
    old_failures: list[Run]


def select_runs(
    matching: Sequence[Run], recipe_of: Callable[[Run], Recipe | None], *, skips_cancelled: bool
) -> RunSelection:
    """Select among the runs that one name, one pattern or `--me` matches.

    `recipe_of` may be slow, and returns None if the recipe is unknown. `skips_cancelled` is for a
    pattern and `--me`.
    """
    runs = sorted(matching, key=lambda run: (run.submitted_seconds, run.id))
    if skips_cancelled:
        runs = [run for run in runs if not run.is_cancelled]
    selection = RunSelection([], {}, [])
    if not runs:
        return selection
    first_awaited = next((run for run in runs if run.is_unfinished), runs[-1])
    for run in runs:
        is_old = run.ended_seconds < first_awaited.submitted_seconds - OLD_SECONDS
        if is_old and not run.is_unfinished:
            if run.is_unsuccessful:
                selection.old_failures.append(run)
        elif run.is_unsuccessful and (correction := _correction(run, runs, recipe_of)):
            selection.corrected[run] = correction
        else:
            selection.runs.append(run)
    return selection


def _correction(
    failure: Run, runs: Sequence[Run], recipe_of: Callable[[Run], Recipe | None]
) -> Run | None:
    later = [
        run
        for run in runs
        if run.submitted_seconds > failure.ended_seconds and not run.is_cancelled
    ]
    recipe = recipe_of(failure) if later else None
    if recipe is None:
        return None
    namesakes = [run for run in later if run.name == failure.name]
    if namesakes and recipe.has_chosen_name and not _is_name_of_sweep(failure, runs):
        return namesakes[0]
    return next((run for run in later if _has_work(recipe_of(run), recipe.work)), None)


def _has_work(recipe: Recipe | None, work: object) -> bool:
    return recipe is not None and recipe.work == work


def _is_name_of_sweep(failure: Run, runs: Sequence[Run]) -> bool:
    """Whether two runs have used the failure's name side by side, from the failure's start on."""
    namesakes = [
        run
        for run in runs
        if run.name == failure.name
        and run.ended_seconds >= failure.submitted_seconds
        and (run is failure or not run.is_cancelled)
    ]
    return any(_are_side_by_side(first, second) for first, second in pairwise(namesakes))


def _are_side_by_side(first: Run, second: Run) -> bool:
    if second.submitted_seconds <= first.ended_seconds:
        return True
    is_of_one_loop = second.submitted_seconds - first.submitted_seconds < _LOOP_SECONDS
    return is_of_one_loop and not first.is_unsuccessful
