"""`esnode job output`: fenced writes from inside a job. Needs no agent.

After a network partition, an old copy of a job may still run while a newer one, with a higher
ownership *epoch*, has taken over. *Fencing* rejects the old copy's writes.
"""

import os
import sys
from pathlib import Path

import click

from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail


@click.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--replace", "is_replacing", is_flag=True, help="Replace FILE instead of appending.")
def output(file: Path, *, is_replacing: bool) -> None:
    """Inside a job: append standard input to FILE, unless a newer epoch has written to it.

    Use this for results on a shared file system. FILE.fence records the highest job epoch that
    wrote, so writes from a stale, partitioned copy of the job are rejected.

    \b
      python train.py | esnode job output /shared/results.csv
      esnode job output /shared/best.pt --replace < best.pt

    Exit codes: 0 written, 1 rejected or failed, 2 not inside a job.
    """
    from esnode.jobs.process.fencing import Fenced, Run, append, replace
    from esnode.jobs.supervisor.processes import epoch_of

    job = os.environ.get("ESNODE_JOB_ID", "")
    epoch = os.environ.get("ESNODE_JOB_EPOCH", "")
    number = epoch_of(epoch.encode(errors="replace"))
    if not job or not number:
        fail(
            "not running inside a job: ESNODE_JOB_ID and ESNODE_JOB_EPOCH are not set",
            code=EXIT_USAGE,
        )
    write = replace if is_replacing else append
    try:
        write(file, Run(job=job, epoch=number), sys.stdin.buffer)
    except Fenced as fenced:
        fail(str(fenced), code=EXIT_DEGRADED)
    except OSError as error:
        fail(f"{error.filename or file}: {error.strerror}", code=EXIT_DEGRADED)
