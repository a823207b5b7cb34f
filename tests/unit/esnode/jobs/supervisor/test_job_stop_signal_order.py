"""When a job is stopped, it gets its signal first, and then its full grace period.

The search for its other processes, which can be slow if one hangs, does not shorten that period.
"""

from typing import Any

import pytest

from esnode.jobs.supervisor import loop
from esnode.jobs.supervisor.attempt import Attempt, Event, Step
from esnode.jobs.supervisor.loop import JobSupervisor

LAUNCH: dict[str, Any] = {
    "job": "j",
    "epoch": 1,
    "attempt": 1,
    "uid": 0,
    "cgroup": {"kind": "none", "paths": []},
    "stop": {"signal": "TERM", "grace_seconds": 30.0},
    "restart": {},
    "logs": {"bytes_max": 1000, "files": 1},
    "gid": 0,
}


def test_job_is_signalled_before_the_process_scan_and_gets_its_full_grace(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = [100.0]
    done: list[tuple[str, list[int]]] = []

    def named(*arguments: Any) -> dict[int, int]:
        clock[0] += 20.0  # the scan meets hung processes
        done.append(("asked", list(arguments[-1])))
        return {8: 1, 9: 2}

    monkeypatch.setattr(loop, "monotonic_seconds", lambda: clock[0])
    monkeypatch.setattr(loop, "descendants", lambda: {7: 1})
    # The first signal makes a trap start process 9, which must not be signalled.
    monkeypatch.setattr(loop, "all_pids", lambda: {7, 8, 9} if done else {7, 8})
    monkeypatch.setattr(loop, "tagged_processes", named)
    monkeypatch.setattr(
        loop, "signal_each", lambda found, number: done.append((number.name, list(found)))
    )
    monkeypatch.setattr(JobSupervisor, "persist", lambda self: None)
    one = JobSupervisor(LAUNCH)
    one.attempt = Attempt(step=Step.RUNNING)

    one.handle(Event.STOP)

    assert done == [
        ("SIGTERM", [7]),
        ("SIGCONT", [7]),
        ("asked", [7]),
        ("SIGTERM", [8]),
        ("SIGCONT", [8]),
    ]
    assert one.step_due_at == 150.0
