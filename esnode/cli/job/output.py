"""`esnode job output`: what a job writes where others can see it, refused to its old copies.

Its own file because it runs within a job, and talks to no agent.
"""

import os
import sys
from pathlib import Path

import click

from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail


@click.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--replace", "is_replacing", is_flag=True, help="All of it in the place of FILE.")
def output(file: Path, *, is_replacing: bool) -> None:
    """Within a job: add standard input to FILE, unless a later run of the job has written to it.

    For results on a shared file system. A copy of the job that was cut off, and does not know yet
    that the job goes on elsewhere, is refused by the file itself: FILE.fence beside it holds the
    highest epoch that wrote.

    \b
      python train.py | esnode job output /shared/results.csv
      esnode job output /shared/best.pt --replace < best.pt

    Exit codes: 0 written, 1 refused or not written, 2 not within a job.
    """
    from esnode.workloads.fencing import Fenced, Run, append, replace
    from esnode.workloads.supervisor.processes import epoch_of

    job, epoch = os.environ.get("ESNODE_JOB_ID", ""), os.environ.get("ESNODE_JOB_EPOCH", "")
    number = epoch_of(epoch.encode(errors="replace"))
    if not job or not number:
        fail("this is no job: ESNODE_JOB_ID and ESNODE_JOB_EPOCH are not set", code=EXIT_USAGE)
    write = replace if is_replacing else append
    try:
        write(file, Run(job=job, epoch=number), sys.stdin.buffer)
    except Fenced as fenced:
        fail(str(fenced), code=EXIT_DEGRADED)
    except OSError as error:
        fail(f"{error.filename or file}: {error.strerror}", code=EXIT_DEGRADED)
