"""A starting agent first kills processes that are left over from jobs which it no longer owns.

If it cannot list the processes, it kills nothing and delays new jobs.
"""

import errno
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from esnode.jobs import manager
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.journal import JobJournal


class FailingScanAdapter:
    """An adapter whose first three process scans fail, as when file descriptors run out."""

    def __init__(self, note: Callable[[], None]) -> None:
        self.refusals = 3
        self.note = note

    def prepare(self) -> None:
        pass

    def sweep(self, owned: Mapping[JobId, int]) -> tuple[str, ...]:
        self.note()
        if self.refusals:
            self.refusals -= 1
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE), "/sys/fs/cgroup")
        return ()


async def test_failed_process_scan_delays_jobs_and_kills_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manager, "READ_AGAIN_SECONDS", 0.01)
    faults = []
    adapter = FailingScanAdapter(lambda: faults.append(work.error))
    dependencies: Any = SimpleNamespace(
        journal=JobJournal(tmp_path, trio.current_time),
        adapter=adapter,
        meter=None,
        unix_clock=trio.current_time,
    )
    work = WorkloadManager(dependencies)

    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(work.run)
            await work.started.wait()
            nursery.cancel_scope.cancel()

    assert "Too many open files" in faults[-1]
    assert work.error == ""
