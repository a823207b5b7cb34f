"""Compares a stopped and resumed job's results and files with those of an undisturbed run."""

import json
import re
from dataclasses import dataclass
from pathlib import Path

from tests.support.builders.training_scripts import STEPS, Script
from tests.support.harness.training.hooked_jobs import Attempt, HookedJob
from tests.support.harness.training.training_programs import PROGRAMS

INEXACT = "a resume may not be exact"
STARTED_OVER = "a training started over"


@dataclass(frozen=True)
class Products:
    results: dict[str, object]
    """The results that the program recorded: weights, the chosen model and metrics."""
    files: dict[str, str]
    """The names in the output folder, with the content of tables."""

    @classmethod
    def of(cls, folder: Path) -> Products:
        results = {path.stem: json.loads(path.read_text()) for path in folder.glob("results/*")}
        files = {
            str(path.relative_to(folder)): path.read_text() if path.suffix == ".csv" else ""
            for path in folder.glob("out/**/*")
        }
        assert results, "the program recorded nothing"
        return cls(results, files)


@dataclass(frozen=True)
class Comparison:
    resumed: Products
    undisturbed: Products
    attempts: list[Attempt]
    warnings: tuple[str, ...]
    """The job's warnings, as `job show` prints them."""

    @property
    def steps_count(self) -> int:
        return sum(len(attempt.steps) for attempt in self.attempts)

    @property
    def log(self) -> str:
        lines = (re.findall(r"esnode: .*", attempt.output) for attempt in self.attempts)
        return "\n".join(line for found in lines for line in found)

    def has_warning(self, text: str) -> bool:
        return any(text in warning for warning in self.warnings)

    def assert_verdict_holds(self) -> None:
        if all(attempt.verdict == "exact" for attempt in self.attempts[:-1]):
            assert self.resumed.results == self.undisturbed.results, self.log

    def assert_identical(self) -> None:
        assert self.resumed == self.undisturbed, self.log
        assert self.warnings == ()


def compare(job: HookedJob, attempts: list[Attempt], reference: Attempt) -> Comparison:
    for attempt in attempts:
        assert "stands aside" not in attempt.output, attempt.output
    warnings = job.status().warnings
    for warning in warnings:
        assert any(f"esnode: warning: {warning}" in attempt.output for attempt in attempts)
    return Comparison(Products.of(job.folder), Products.of(reference.folder), attempts, warnings)


def run_generated(job: HookedJob, script: Script, *, preamble: str = "") -> Comparison:
    path = job.folder / "generated.py"
    path.write_text(
        f"import sys; sys.path.insert(0, {str(PROGRAMS)!r})\n{preamble}\n{script.source}"
    )
    attempts = []
    for plan, stop in zip(script.plans, [*script.stops, None], strict=True):
        (job.folder / "plan.json").write_text(json.dumps(plan))
        if stop is None:
            attempts.append(job.start(path).finish())
        elif script.is_killed:
            attempts.append(job.killed_after(f"step {stop}", path))
        else:
            attempts.append(job.stopped_after(f"step {stop}", path))
    return compare(job, attempts, job.undisturbed(path, inputs=["plan.json"]))


def check_generated(script: Script, found: Comparison) -> None:
    """Assert that the job warned if its resumed result differs from the undisturbed run.

    A script that must resume exactly may get no such warning.
    """
    if script.plans[0] == script.plans[-1]:
        found.assert_verdict_holds()
    if found.has_warning(INEXACT):
        assert not script.is_exact, found.log
    else:
        assert found.resumed.results == found.undisturbed.results, found.log
    if script.has_fixed_files and not found.warnings and script.plans[0] == script.plans[-1]:
        assert found.resumed.files == found.undisturbed.files, found.log
    if script.repeats_no_step:
        assert found.steps_count == STEPS, found.log
        assert not found.has_warning(STARTED_OVER), found.log


def run_stopped(job: HookedJob, lines: list[str], *command: str | Path) -> Comparison:
    """Stop each attempt after one of the lines, and let the last attempt finish."""
    attempts = [job.stopped_after(line, *command) for line in lines]
    attempts.append(job.start(*command).finish())
    return compare(job, attempts, job.undisturbed(*command))
