"""Readiness probes for model servers, which may load weights for minutes after starting.

vLLM, SGLang, TGI and llama.cpp all return 200 at `/health` when ready.
"""

from collections.abc import Callable, Collection
from dataclasses import field
from functools import partial

import trio

from cluster.base.structs import dataclass
from esnode.jobs.document import JobView
from esnode.jobs.inventory.listeners import listening_pids, port_of
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.own_port import url_with_port
from esnode.telemetry.collectors.app_http import Scraper
from esnode.telemetry.collectors.base import CollectFailed

HEALTH_SECONDS = 2.0
"""Probe timeout."""
_GENERATING_HEALTH_SECONDS = {"sglang": 25.0, "tgi": 25.0}
"""These engines can generate a token to answer a probe. SGLang waits up to 20 s for that token."""
FRESH_SECONDS = 0.5
"""Cache lifetime of a probe result."""
_AT_ONCE_MAX = 16
_BODY_BYTES_MAX = 64 * 1024


@dataclass(slots=True, kw_only=True, eq=False)
class EngineHealth:
    """Probes this node's model servers and caches the results."""

    clock: Callable[[], float]
    _limiter: trio.CapacityLimiter = field(
        default_factory=lambda: trio.CapacityLimiter(_AT_ONCE_MAX)
    )
    _answers: dict[JobId, tuple[float, str]] = field(default_factory=dict)
    _probing: set[JobId] = field(default_factory=set)

    async def why_not_ready(self, view: JobView) -> str:
        """Return why a job is not ready; empty if it is. A job that is no server need only run."""
        job = view.job
        status = view.seen
        if view.stage:
            return f"the job is {view.stage}"
        if status is None or not status.is_running:
            return "the job is not running yet" if job.is_held else f"the job is {job.phase}"
        if job.spec is None or job.spec.engine_url is None:
            return ""
        url = url_with_port(job.spec.engine_url, status.port or 0)
        main = () if status.main_pid is None else (status.main_pid,)
        now = self.clock()

        # Some engines answer a health check by generating text, and so get a longer timeout.
        cached = self._answers.get(job.id)
        timeout_seconds = _GENERATING_HEALTH_SECONDS.get(job.spec.engine or "", HEALTH_SECONDS)
        # While a slow probe is in flight, other callers get the previous result.
        cache_seconds = timeout_seconds if job.id in self._probing else FRESH_SECONDS
        if cached is not None:
            probed_at, reason = cached
            if now - probed_at < cache_seconds:
                return reason

        # This result stands unless the probe returns in time.
        result = f"health check of {job.spec.name} timed out after {timeout_seconds:g} s"
        self._probing.add(job.id)
        try:
            with trio.move_on_after(timeout_seconds + HEALTH_SECONDS):
                result = await trio.to_thread.run_sync(
                    partial(self._ask, url, (*status.pids, *main), timeout_seconds),
                    abandon_on_cancel=True,
                    limiter=self._limiter,
                )
        finally:
            self._probing.discard(job.id)

        # Drop the answers older than a minute, so that ended jobs do not accumulate.
        self._answers = {
            job_id: answer for job_id, answer in self._answers.items() if now - answer[0] < 60.0
        }
        self._answers[job.id] = (self.clock(), result)
        return result

    def _ask(self, url: str, pids: Collection[int], seconds: float) -> str:
        scraper = Scraper(
            f"{url.rstrip('/')}/health",
            clock=self.clock,
            timeout_seconds=seconds,
            body_limit_bytes=_BODY_BYTES_MAX,
        )
        try:
            scraper.fetch()
        except CollectFailed as failed:
            return str(failed)
        finally:
            scraper.close()
        return _port_conflict(url, pids)


def _port_conflict(url: str, pids: Collection[int]) -> str:
    """Return an error if a process outside the job listens on its port.

    A port with no visible listener (container, proxy) is trusted.
    """
    listening = listening_pids(url)
    if not listening or any(pid in pids for pid in listening):
        return ""
    return f"port {port_of(url)} is in use by another process (pid {listening[0]})"
