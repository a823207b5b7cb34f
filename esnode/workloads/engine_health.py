"""Whether a model server answers requests yet: it may load weights for minutes before it does.

Its own file because a balancer, and whoever stops another copy of it, must not believe a process
that merely runs. vLLM, SGLang, TGI and llama.cpp all answer 200 at `/health` once they can serve.
It must not know who wants to know.
"""

from collections.abc import Callable, Collection
from dataclasses import field
from functools import partial
from urllib.parse import urlsplit

import trio

from cluster.base.structs import dataclass
from esnode.telemetry.collectors.app_http import Scraper
from esnode.telemetry.collectors.base import CollectFailed
from esnode.workloads.document import JobView
from esnode.workloads.ids import JobId

HEALTH_SECONDS = 2.0
"""How long an answer may take."""
FRESH_SECONDS = 0.5
"""However many ask, the server itself is asked twice a second at most."""
_AT_ONCE_MAX = 4
_BODY_BYTES_MAX = 64 * 1024


@dataclass(slots=True, kw_only=True, eq=False)
class EngineHealth:
    """What the model servers of one node answered last."""

    clock: Callable[[], float]
    _limiter: trio.CapacityLimiter = field(
        default_factory=lambda: trio.CapacityLimiter(_AT_ONCE_MAX)
    )
    _answers: dict[JobId, tuple[float, str]] = field(default_factory=dict)

    async def why_not_ready(self, view: JobView) -> str:
        """Why a job should get no requests; empty where it may. Others than servers have to run."""
        job, seen = view.job, view.seen
        if view.stage:
            return f"it is {view.stage}"
        if seen is None or not seen.is_running:
            return "it does not run yet" if job.is_held else f"it is {job.phase}"
        if job.spec is None or job.spec.engine_url is None:
            return ""
        main = () if seen.main_pid is None else (seen.main_pid,)
        now = self.clock()
        kept = self._answers.get(job.id)
        if kept is not None and now - kept[0] < FRESH_SECONDS:
            return kept[1]
        line = f"{job.spec.name} gives no answer within {HEALTH_SECONDS:g} s"
        with trio.move_on_after(2 * HEALTH_SECONDS):
            line = await trio.to_thread.run_sync(
                partial(self._ask, job.spec.engine_url, (*seen.pids, *main)),
                abandon_on_cancel=True,
                limiter=self._limiter,
            )
        self._answers = {one: it for one, it in self._answers.items() if now - it[0] < 60.0}
        self._answers[job.id] = (self.clock(), line)
        return line

    def _ask(self, url: str, pids: Collection[int]) -> str:
        scraper = Scraper(
            f"{url.rstrip('/')}/health",
            clock=self.clock,
            timeout_seconds=HEALTH_SECONDS,
            body_limit_bytes=_BODY_BYTES_MAX,
        )
        try:
            scraper.fetch()
        except CollectFailed as failed:
            return str(failed)
        finally:
            scraper.close()
        return _why_anothers(url, pids)


def _why_anothers(url: str, pids: Collection[int]) -> str:
    """Whether it was another process that answered: the job's own then fails to get the port.

    A server whose port no process here is known to have (in a container, behind a proxy) is
    believed.
    """
    import psutil  # takes 1 MiB, and few nodes have a job that answers

    parts = urlsplit(url)
    port = parts.port or (443 if parts.scheme == "https" else 80)
    try:
        listening = [
            one.pid
            for one in psutil.net_connections("tcp")
            if one.status == psutil.CONN_LISTEN and one.laddr and one.laddr.port == port and one.pid
        ]
    except (psutil.Error, OSError):
        return ""
    if not listening or any(pid in pids for pid in listening):
        return ""
    return f"port {port} is answered by another process (pid {listening[0]})"
