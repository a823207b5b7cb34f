"""`esnode job wait`."""

import json
import math
import time
from collections.abc import Sequence
from typing import cast

import click

from cluster.base import system
from esnode.cli.job._secrets import without_values
from esnode.cli.job.routing import job_operator, with_routing
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_UNREACHABLE, EXIT_USAGE, fail
from esnode.cli.shared.forwarding import forwarding_session
from esnode.cli.shared.interrupts import message_on_interrupt
from esnode.cli.shared.options import exits_on_error, note
from esnode.cli.shared.text import echo, one_line
from esnode.display.jobs import _format_state
from esnode.readings._job_states import JobState, Phase
from esnode.readings.schemas._jobs import JobDocument, JobIdentity
from esnode.sdk._base.errors import Unreachable
from esnode.sdk._base.session import Session
from esnode.sdk._operator import Operator
from esnode.sdk._work.job_search import locate_job, search_jobs
from esnode.sdk._work.job_selection import is_pattern, select_jobs
from esnode.sdk._work.jobs import WATCH_ELSEWHERE_SECONDS, matching_jobs


@click.command()
@click.argument("jobs", nargs=-1, metavar="[JOB]...")
@click.option("--me", "is_own", is_flag=True, help="Without JOB: all your unfinished jobs.")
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

    JOB may be a pattern, which selects among the names of your own jobs. If no job of a name is
    queued or running, the latest one that has ended counts. The wait outlasts an agent's restart.

    \b
      esnode job wait train && esnode job submit --gpus 1 -- python eval.py
      esnode job wait 'sweep*' | mail -s "sweep has ended" ada
      timeout 1h esnode job wait --me

    Exit codes: 0 all succeeded, 1 a job did not succeed or does not exist, 2 usage error, 3 a node
    did not answer the search for the jobs at the start, 4 permission denied.
    """
    if not jobs and not is_own:
        fail("no job given: name a JOB or a pattern, or pass --me", code=EXIT_USAGE)
    operator = job_operator(ctx, socket_path)
    session = forwarding_session(ctx, operator.agent.endpoint)
    if jobs:
        records = [record for text in jobs for record in _named(session, text)]
    else:
        records = [record for record in _own_jobs(session, ()) if record["phase"] != Phase.ENDED]
    if not records:
        note("you have no queued or running job")
    code = 0
    for job_id, name in sorted({record["id"]: record["name"] for record in records}.items()):
        with message_on_interrupt("stopped waiting; the jobs continue"):
            document = _wait_for(operator, job_id, name)
        line = f"{name} ({job_id}): {_format_state(document, '{}, {}')}"
        echo(json.dumps(without_values(document)) if as_json else one_line(line))
        if document["result"] != JobState.SUCCEEDED:
            code = EXIT_DEGRADED
    ctx.exit(code)


def _wait_for(operator: Operator, job_id: str, name: str) -> JobDocument:
    is_reported = False
    while True:
        try:
            status = operator.wait_for_job(
                job_id,
                timeout_seconds=math.inf,
                on_progress=lambda progress: note(one_line(f"{name}: {progress} ...")),
            )
        except Unreachable as error:  # the job was found before, and survives an agent's restart
            if not is_reported:
                note(one_line(f"{name}: {error.lines[0]}; still waiting ..."))
            is_reported = True
            time.sleep(WATCH_ELSEWHERE_SECONDS)
        else:
            return cast("JobDocument", status)


def _named(session: Session, text: str) -> list[JobIdentity]:
    if not is_pattern(text):
        found, _ = search_jobs(session, text)
        # If there is none, `locate_job` raises with the reason.
        return [job.owner.record for job in found or [locate_job(session, text)]]
    by_name: dict[str, list[JobIdentity]] = {}
    for record in _own_jobs(session, [text]):
        by_name.setdefault(record["name"], []).append(record)
    if not by_name:
        fail(f"you have no job named {text!r}. See `esnode jobs --me --all`.", code=EXIT_DEGRADED)
    return [record for name, alike in by_name.items() for record in matching_jobs(alike, name)]


def _own_jobs(session: Session, patterns: Sequence[str]) -> list[JobIdentity]:
    selection = select_jobs(session, patterns, [system.user_name()], None, with_ended=True)
    if selection.unreachable:  # an exit with 0 would tell the shell that all jobs have succeeded
        nodes = ", ".join(selection.unreachable)
        advice = "Name each job exactly, or try again later"
        fail(f"your jobs on {nodes} are unknown: no answer. {advice}.", code=EXIT_UNREACHABLE)
    return [job.row for job in selection.jobs]
