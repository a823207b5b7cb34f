"""The main process of a test's systemd unit.

It starts a job, or finds the one from its last run.
"""

import json
import os
import sys
from dataclasses import asdict
from pathlib import Path

from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.process import cgroups
from esnode.jobs.process.local import LocalProcesses
from esnode.model.job_states import Phase
from tests.support.builders.job_records import JOB
from tests.support.harness.jobs.job_processes import GIVEN, pause


def main(folder: Path) -> None:
    folder.mkdir(exist_ok=True)
    groups = cgroups.probe()
    adapter = LocalProcesses(folder, groups)
    job = Job(
        id=JOB,
        epoch=1,
        phase=Phase.RUNNING,
        spec=spec_of({"name": "work", "command": ["sleep", "600"]}),
        owner=Owner(uid=65534, gid=65534, user="nobody"),
        attempt=1,
    )
    is_new = not adapter.look(job).is_supervised
    if is_new:
        adapter.start(job, GIVEN)
    swept = adapter.sweep({JOB: 1})
    seen = asdict(adapter.look(job))
    report = {"is_new": is_new, "swept": swept, "parents": [str(one) for one in groups.parents]}
    report |= {"kind": groups.kind, "main_pid": seen["main_pid"], "pids": seen["pids"]}
    report |= {"running": seen["is_running"], "memory_bytes": seen["memory_bytes"]}
    (folder / f"report-{os.getpid()}.json").write_text(json.dumps(report))
    (folder / "report.json").write_text(json.dumps(report))
    pause(600)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
