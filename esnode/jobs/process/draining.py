"""Waits for a model server to finish its in-flight requests.

Meanwhile `/v1/jobs/ID/ready` returns 503, so load balancers stop sending traffic. A server without
request metrics gets the full drain timeout. So does one that does not answer, because llama.cpp
answers no scrape while it reads a long prompt. Only a closed port counts as idle.
"""

from functools import partial

import trio

from esnode.base.clock import monotonic_seconds
from esnode.jobs.inventory.metering import metrics_url_of
from esnode.jobs.model.job import Job
from esnode.jobs.process.engine_key import engine_key
from esnode.telemetry.collectors.app_http import ConnectionRefused
from esnode.telemetry.collectors.base import CollectFailed

ASK_SECONDS = 1.0
REFUSED_MAX = 5
"""Consecutive refused connections, after which the server counts as idle."""
IDLE_MIN = 2
"""Consecutive idle scrapes required, since a load balancer may still have a request in transit."""


async def drain(job: Job) -> None:
    """Return once the server is idle. The caller must apply a timeout."""
    from esnode.telemetry.collectors.app import AppCollector

    assert job.spec is not None
    url = metrics_url_of(job.spec)
    if url is None:  # the server has not started, and so has no port yet
        return
    collector = AppCollector([url], clock=monotonic_seconds, find_key=lambda _: engine_key(job))
    limiter = trio.CapacityLimiter(1)
    (target,) = collector.discover().targets.values()
    idle_count = refused_count = 0
    while idle_count < IDLE_MIN and refused_count < REFUSED_MAX:
        await trio.sleep(ASK_SECONDS)
        try:
            reading = await trio.to_thread.run_sync(
                partial(collector.read, target), abandon_on_cancel=True, limiter=limiter
            )
        except CollectFailed as failed:
            idle_count = 0
            refused_count = refused_count + 1 if isinstance(failed, ConnectionRefused) else 0
            continue
        refused_count = 0
        is_idle = reading.requests_running == 0 and not reading.requests_waiting
        idle_count = idle_count + 1 if is_idle else 0
    collector.close()
