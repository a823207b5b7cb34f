"""The routes through which a job's owner reaches its terminal, or runs a command inside it."""

import base64
import shlex
from functools import partial
from pathlib import Path

import msgspec
import trio

from esnode.agent.api.access.requests import set_subject
from esnode.agent.api.request_body import BadRequest, json_body
from esnode.agent.api.routes.jobs import authorize_only_owner, id_of
from esnode.agent.api.web import App, Request
from esnode.jobs.dependencies import JobRefused
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.container_command import container_command
from esnode.jobs.model.job import Job
from esnode.jobs.process.terminal import TerminalRequest, exchange
from esnode.model.documents.jobs import JobSession, JobTerminal
from esnode.model.job_states import Phase
from esnode.model.routes.jobs import EXEC_IN_JOB, JOB_TERMINAL

_THREADS_MAX = 16


def add_terminal_route(app: App, workloads: WorkloadManager) -> None:
    """Add the routes. Neither root nor an operator key may use another user's terminal."""
    limiter = trio.CapacityLimiter(_THREADS_MAX)

    async def own_job(request: Request) -> Job:
        job = workloads.find(id_of(request.path_params["job"]))
        await authorize_only_owner(request, job.owner, "use the job's terminal")
        return job

    @app.serve(EXEC_IN_JOB)
    async def open_session(request: Request) -> JobSession:
        job = await own_job(request)
        has_terminal = (await json_body(request)).get("terminal", False)
        if not isinstance(has_terminal, bool):
            raise BadRequest("terminal: must be true or false")
        session = await trio.to_thread.run_sync(
            partial(_open_session, job, workloads.folder_of(job.id), has_terminal=has_terminal),
            abandon_on_cancel=True,
            limiter=limiter,
        )
        set_subject(request, f"{job.name} ({job.id})", job.id)
        return JobSession(schema=EXEC_IN_JOB.schema, session=session)

    @app.serve(JOB_TERMINAL)
    async def terminal(request: Request) -> JobTerminal:
        job = await own_job(request)
        try:
            asked = msgspec.convert(await json_body(request), TerminalRequest)
        except msgspec.ValidationError as error:
            raise BadRequest(f"the body: {error}") from None
        if not asked.session:
            if job.spec is None or not job.spec.is_interactive:
                raise JobRefused(
                    f"job {job.id} has no terminal: it was not submitted as interactive"
                )
            workloads.terminals.note(job.id, trio.current_time())

        # The phase is from before the exchange, so a job that has ended has left its last output.
        view = workloads.view(job.id)
        job = view.job
        reply = None
        if job.attempt:
            folder = workloads.folder_of(job.id)
            reply = await trio.to_thread.run_sync(
                exchange, folder, asked, abandon_on_cancel=True, limiter=limiter
            )
        reason = job.reason if job.stop or job.phase is Phase.ENDED else ""
        document: JobTerminal = {
            "schema": JOB_TERMINAL.schema,
            "phase": str(job.phase),
            "reason": next(iter(view.waits), "") if job.phase is Phase.QUEUED else reason,
            "is_stopped": job.stop is not None,
            "is_open": reply is not None,
            "input_offset": reply.input_offset if reply else None,
            "output_offset": reply.output_offset if reply else None,
            "output": base64.b64encode(reply.output).decode() if reply else "",
            "exit_code": reply.exit_code if reply else None,
            "time_left_seconds": view.time_left_seconds,
        }
        return document


def _open_session(job: Job, folder: Path, *, has_terminal: bool) -> str:
    from esnode.jobs.process.containers.arguments import container_name
    from esnode.jobs.process.launch import needs_replaced_files
    from esnode.jobs.process.sessions import request_session

    if job.phase is not Phase.RUNNING or job.spec is None:
        raise JobRefused(f"job {job.name} is not running; `esnode why {job.id}` says why")
    if container := container_command(job.spec.command):
        words = [*container.client, "exec", "-it", container_name(container, job), "sh"]
        raise JobRefused(f"job {job.name} is a container; on its node, run `{shlex.join(words)}`")
    if needs_replaced_files(folder, job):
        raise JobRefused(
            f"job {job.name} started before esnode was upgraded, so `job exec` cannot enter it. "
            f"To cure that, run `esnode job stop {job.id}`, then `esnode job resume {job.id}`. "
            "A job without a checkpoint loses its work"
        )
    try:
        return request_session(folder, has_terminal=has_terminal)
    except OSError as error:
        raise JobRefused(f"cannot enter job {job.name}: {error.strerror}; try again") from None
