"""Attributes the latency that inference servers report to their workloads. No I/O.

An inference server, such as vLLM, exports running totals of its time to the first token and of its
time per later token. The increase between two scrapes is charged to the workload that runs on the
server's GPUs.
"""

from collections.abc import Iterator, Sequence

from esnode.control.policy.serving_plan import server_gpus
from esnode.insights.accounting.usage import Usage
from esnode.jobs.inventory.workloads import Workload
from esnode.model.readings.app import AppReading, LatencyTotal
from esnode.model.readings.snapshot import Snapshot

# How many servers that are absent from the current snapshot keep their previous reading.
_SILENT_MAX = 64


class LatencyMeter:
    """Turns the servers' counters into increments."""

    def __init__(self) -> None:
        self._last: dict[str, AppReading] = {}

    def observe(
        self, snapshot: Snapshot, workloads: Sequence[Workload]
    ) -> Iterator[tuple[Workload, Usage]]:
        """Yield what each server has added since its previous scrape, if its owner is clear."""
        gpus = server_gpus(snapshot, workloads)
        # A server that misses scrapes is likely to be slow. Keep its previous reading, so that the
        # latency of the gap is counted when the server answers again.
        owned = {app.endpoint: app for app in snapshot.app.endpoints if gpus.get(app.endpoint)}
        silent = [(endpoint, app) for endpoint, app in self._last.items() if endpoint not in owned]
        last = self._last
        self._last = dict(silent[-_SILENT_MAX:]) | owned
        for endpoint, app in owned.items():
            owners = [
                workload for workload in workloads if set(workload.gpus) & set(gpus[endpoint])
            ]
            owners = [workload for workload in owners if workload.app == app] or owners
            if (before := last.get(endpoint)) is None or before is app or len(owners) != 1:
                continue
            usage = Usage()
            usage.first_token_seconds, usage.first_tokens = _increase(
                before.first_token_latency, app.first_token_latency
            )
            usage.next_token_seconds, usage.next_tokens = _increase(
                before.token_latency, app.token_latency
            )
            yield owners[0], usage


def _increase(before: LatencyTotal | None, after: LatencyTotal | None) -> tuple[float, float]:
    """Return the seconds and the count that were added between two scrapes."""
    if before is None or after is None:
        return 0.0, 0.0
    if after.count < before.count or after.seconds < before.seconds:  # the server restarted
        return after.seconds, after.count
    return after.seconds - before.seconds, after.count - before.count
