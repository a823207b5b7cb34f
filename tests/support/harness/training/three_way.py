"""Runs a training script in three ways, to compare their results.

It runs uninterrupted, resumed by its framework alone, and resumed by esnode. The results are the
model's final weights, and whatever the script writes to `results/*.json`.
"""

import contextlib
import re
from dataclasses import dataclass
from pathlib import Path

from tests.compat.release import install
from tests.support.harness.training.differential import Products
from tests.support.harness.training.hooked_jobs import Attempt, ForkServer, HookedJob
from tests.support.harness.training.training_programs import PROGRAMS, training_environment

RUNNER = PROGRAMS / "three_way_runner.py"
SAME, DIFFERENT, CRASHED = OUTCOMES = ("same", "different", "crashed")
"""The outcomes of a resume, compared with the undisturbed run, from best to worst."""


@dataclass(frozen=True)
class Resume:
    outcome: str
    verdict: str | None
    """esnode's prediction, made when the job was stopped, of whether it will resume with identical
    results.
    """
    log: str


class Trial:
    """A seeded script, and the optimizer step after which it is stopped."""

    def __init__(self, server: ForkServer, folder: Path, stop: int, *command: str | Path) -> None:
        self._server, self._folder, self._stop = server, folder, stop
        self._command = (RUNNER, *map(str, command))
        with self._job(server, "reference") as job:
            self._expected = Products.of(job.undisturbed(*self._command).folder).results

    def by_framework(self) -> str:
        with self._job(self._server, "framework") as job:
            job.variables["FRAMEWORK_STOP"] = str(self._stop)
            job.start_unhooked(job.folder, *self._command).finish(143)
            return self._outcome(job.start_unhooked(job.folder, *self._command))

    def by_hook(
        self, saving: ForkServer | None = None, resuming: ForkServer | None = None
    ) -> Resume:
        """Stop the script and resume it through esnode's training hook.

        `saving` and `resuming` can be fork servers that run the two halves with another version of
        the hook.
        """
        with self._job(saving or self._server, "hook") as job:
            first = job.stopped_after(f"step {self._stop}", *self._command)
            job.server = resuming or self._server
            outcome = self._outcome(last := job.start(*self._command))
            lines = re.findall(r"esnode: .*|\w+Error: .*", first.output + last.output)
            return Resume(outcome, first.verdict, "\n".join(lines))

    def _outcome(self, attempt: Attempt) -> str:
        if attempt.finish(None).exit_code:
            return CRASHED
        return SAME if Products.of(attempt.folder).results == self._expected else DIFFERENT

    def _job(self, server: ForkServer, name: str) -> contextlib.closing[HookedJob]:
        folder = self._folder / f"{len(list(self._folder.iterdir()))}-{name}"
        folder.mkdir()
        job = HookedJob(server, folder)
        job.first_arguments = []
        return contextlib.closing(job)


def broken_promises(resume: Resume, others: dict[str, str]) -> list[str]:
    """List the ways in which esnode's resume of a training script fell short.

    It falls short if its result is worse than that of a method in `others`, if esnode declined to
    resume the script, or if esnode wrongly called the resume exact.
    """
    rank = OUTCOMES.index(resume.outcome)
    found = [f"worse than {name}" for name in others if OUTCOMES.index(others[name]) < rank]
    found += ["stood aside"] * ("stands aside" in resume.log)
    return found + ["wrongly exact"] * (resume.verdict == "exact" and resume.outcome != SAME)


def released_server(folder: Path, version: str) -> ForkServer:
    """Return a fork server that runs training scripts with the training hook of a release."""
    install(folder, version).python("-m", "esnode", "instrument", "--install", str(folder / "hook"))
    return ForkServer(training_environment(), folder, folder / "hook")
