"""Runs an agent that is killed at a chosen job journal record.

Usage: `python -m tests.support.programs.faulty_agent PYTHON -m esnode ARGUMENTS...`

The file `fault` in the jobs directory names a record kind and `before` or `after`: whether the
agent is killed before or after persisting that record. The fault fires once.
"""

import os
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

FAULT = "fault"


def arm(jobs_folder: Path, kind: str, when: str) -> Path:
    """Make the agent die when it next writes this kind of entry to its job journal.

    Return the file that the agent deletes when that happens.
    """
    path = jobs_folder / FAULT
    path.with_name(f"{FAULT}.new").write_text(f"{kind} {when}")
    path.with_name(f"{FAULT}.new").rename(path)
    return path


def run_agent() -> None:
    # The last release's tests import `arm` from here, in a process that lacks these modules.
    import esnode.agent.assembly.workloads
    from esnode.cli import main
    from esnode.jobs.model.journal import JobJournal
    from esnode.jobs.model.records import AnyRecord

    class DyingJournal(JobJournal):
        """A job journal that kills the agent before or after the chosen record."""

        async def add_made(self, make: Callable[[], Sequence[AnyRecord]]) -> None:
            """Write the records, and kill the agent if the armed fault matches one of them."""
            path = self.folder / FAULT
            kind, _, when = path.read_text().partition(" ") if path.exists() else ("", "", "")
            is_due = False

            def looked_at() -> Sequence[AnyRecord]:
                nonlocal is_due
                records = make()
                is_due = any(record.kind == kind for record in records)
                if is_due and when == "before":
                    self._die(path)
                return records

            await JobJournal.add_made(self, looked_at)
            if is_due:
                self._die(path)

        def _die(self, path: Path) -> None:
            path.unlink()
            os.kill(os.getpid(), signal.SIGKILL)

    esnode.agent.assembly.workloads.JobJournal = DyingJournal  # type: ignore[misc]
    sys.argv = ["esnode", *sys.argv[4:]]
    main()


if __name__ == "__main__":
    run_agent()
