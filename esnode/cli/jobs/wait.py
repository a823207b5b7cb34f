"""`esnode job wait`."""

import json
import math
from collections import Counter
from collections.abc import Sequence

import click

from esnode.base.text import counted
from esnode.cli.jobs.routing import with_routing
from esnode.cli.jobs.submit.secrets import without_values
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.forwarding import forwarding_session
from esnode.cli.shared.interrupts import message_on_interrupt
from esnode.cli.shared.options import control_endpoint, exits_on_error, note
from esnode.cli.shared.text import echo
from esnode.model.documents.jobs import JobDocument
from esnode.model.job_states import JobState
from esnode.sdk.jobs.jobs import WATCH_ELSEWHERE_SECONDS
from esnode.sdk.jobs.wait_selection import select_for_wait
from esnode.sdk.jobs.waiting import JobWatch, ended_jobs
from esnode.views.text.jobs.table import format_state, job_state
from esnode.views.text.text import one_line


@click.command()
@click.argument("jobs", nargs=-1, metavar="[JOB]...")
@click.option("--me", "is_own", is_flag=True, help="Without JOB: select among all your jobs.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON document per job.")
@with_routing
@click.pass_context
@exits_on_error
def wait(
    ctx: click.Context,
    jobs: tuple[str, ...],
    socket_path: str | None,
    *,
    is_own: bool,
    as_json: bool,
) -> None:
    """Wait until jobs end, on any node. Exits with 0 only if all of them have succeeded.

    A name, a pattern or --me covers your unfinished jobs, and those that have ended. It leaves out
    a failure that you have corrected by a later job, and jobs that ended over an hour before the
    first awaited job was submitted. A pattern and --me also leave out cancelled jobs. An ID always
    counts. The wait follows a job through migrations, recoveries and restarts of an agent. Inside a
    job, it leaves out that job. After several jobs, a last line on standard error counts the
    results.

    \b
      esnode job wait train && esnode job submit --gpus 1 -- python eval.py
      esnode job wait 'sweep*' && python summary.py
      timeout 1h esnode job wait --me

    Exit codes: 0 all succeeded, 1 a job did not succeed or does not exist, 2 usage error, 3 a job's
    node did not answer at the start, 4 permission denied.
    """
    if not jobs and not is_own:
        fail("no job given: name a JOB or a pattern, or pass --me", code=EXIT_USAGE)
    session = forwarding_session(ctx, control_endpoint(ctx, socket_path))
    selection = select_for_wait(session, jobs)
    for line in selection.notes:
        note(one_line(line))
    if not selection.jobs:
        note("you have no queued or running job")
    documents = ended_jobs(
        [JobWatch.of(session, job, needs_spec=as_json) for job in selection.jobs],
        math.inf,
        lambda watch: note(one_line(f"{watch.document['name']}: {watch.status_text} ...")),
        elsewhere_seconds=WATCH_ELSEWHERE_SECONDS,
    )
    ended = []
    with message_on_interrupt("stopped waiting; the jobs continue"):
        for document in documents:
            line = f"{document['name']} ({document['id']}): {format_state(document, '{}, {}')}"
            echo(json.dumps(without_values(document)) if as_json else one_line(line))
            ended.append(document)
    if len(ended) > 1:
        note(_count_line(ended))
    ctx.exit(0 if all(job["result"] == JobState.SUCCEEDED for job in ended) else EXIT_DEGRADED)


def _count_line(jobs: Sequence[JobDocument]) -> str:
    counts = Counter(map(job_state, jobs))
    results = [f"{counts.pop(JobState.SUCCEEDED, 0):,} succeeded"]
    results += [f"{count:,} {state}" for state, count in counts.most_common()]
    parts = [f"waited for {counted(len(jobs), 'job')}: {', '.join(results)}"]
    if killed_count := sum(bool(job.get("oom_warning")) for job in jobs):
        killed = counted(killed_count, "job")
        parts.append(f"the kernel killed a process in {killed} (out of memory)")
    return "; ".join(parts)
