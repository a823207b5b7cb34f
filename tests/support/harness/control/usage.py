"""Fake nodes with GPU energy counters, for tests of how GPU usage is recorded and reported."""

from contextlib import asynccontextmanager

import trio

from cluster.base.ids import NodeId
from esnode.agent.api.routes.report import ReportApi
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.insights.accounting.collector import collect_report
from esnode.insights.accounting.meter import MeterContext
from esnode.insights.accounting.recorder import UsageRecorder
from esnode.insights.accounting.store import UsageStore
from esnode.insights.accounting.survey import USAGE
from esnode.insights.accounting.usage import Bucket, Consumer, Rates, Usage, UsageQuery
from esnode.jobs.inventory.workloads import list_workloads
from esnode.model.readings.gpu import GpuIdentity, GpuReading
from esnode.model.readings.snapshot import GpuJob, GpuJobs, GpuState, Snapshot
from tests.support.builders.calls import answered

START = 1_800_000_000.0
"""A Unix time at the start of an hour."""
HOUR = int(START // 3600)
GPU = "GPU-0"


def slurm(job, user="ada", **more):
    return GpuJob(uuid=GPU, kind="slurm", job_id=job, user=user, **more)


def pod(name, **more):
    return GpuJob(uuid=GPU, kind="kubernetes", namespace="ml", pod=name, **more)


class UsageNode:
    """A node with one GPU and its energy counter. It stands in for `UsageSources`."""

    def __init__(self, folder=None, rates=Rates(currency="USD")):  # noqa: B008
        self.folder, self.configured, self.boot = folder, rates, "first"
        self.seconds, self.counter, self.true_joules = 0.0, 1e6, 0.0
        self.more_context = {}
        self.recorder = folder and UsageRecorder(self, UsageStore(folder))

    def step(self, seconds, watts, *jobs, limit=700.0, source="counter", detail=None):
        """Let time pass while the GPU draws `watts`, and return the telemetry
        snapshot at the end.
        """
        self.seconds += seconds
        self.counter += watts * seconds
        self.true_joules += watts * seconds
        reading = GpuReading(
            identity=GpuIdentity(uuid=GPU, index=0, name="H100", vendor="nvidia"),
            utilization_ratio=float(watts > 100), power_average_watts=watts,
            power_limit_enforced_watts=limit, power_limit_min_watts=200.0,
            power_limit_max_watts=700.0, power_limit_default_watts=700.0,
            throttle_reasons=("sw_power_cap",) * (watts >= limit), is_mig_enabled=bool(detail),
        )  # fmt: skip
        gpu = GpuState(
            uuid=GPU, is_up=True, reading=reading, energy_source=source, detail=detail,
            energy_joules_total=self.counter if source else None,
        )  # fmt: skip
        return Snapshot(
            taken_at_seconds=self.seconds, sequence=0, gpus=(gpu,), gpu_jobs=GpuJobs(jobs=jobs)
        )

    def run_for(self, seconds, watts, *jobs):
        for _ in range(seconds):
            self.recorder.observe(self.step(1, watts, *jobs))

    @asynccontextmanager
    async def running(self):
        """Run a new GPU usage recorder until the block ends, as an agent does after its start."""
        self.recorder = UsageRecorder(self, UsageStore(self.folder))
        self._ready = trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.recorder.run)
            await self._ready.wait()
            self.recorder.observe(self.step(0, 0, *getattr(self, "jobs", ())))
            yield self.recorder
            nursery.cancel_scope.cancel()

    async def report(self, **query):
        return await collect_report(UsagePeers({}), self.recorder.page, UsageQuery(**query))

    async def wait_until_ready(self):
        self._ready.set()

    def boot_id(self):
        return self.boot

    def rates(self):
        return self.configured

    def workloads(self, snapshot):
        return list_workloads(snapshot, ())

    def context(self, *, is_busy=True):
        return MeterContext(START + self.seconds, self.configured, **self.more_context)


class UsagePeers:
    """A fake of `ClusterPeers` that answers usage requests.

    Requests to a peer without a node fail.
    """

    def __init__(self, nodes):
        self._peers = [
            PeerNode(node_id=NodeId(number.to_bytes(16)), name=name, rack=f"r{number % 2}")
            for number, name in enumerate(nodes, 1)
        ]
        self._by_id = {peer.node_id: (peer.name, nodes[peer.name]) for peer in self._peers}
        self.answer_sizes = []
        self.answers_left = float("inf")

    def own(self):
        return None

    def own_name(self):
        return "n0"

    def members(self):
        return tuple(self._peers)

    def name_of(self, node_id):
        return self._by_id[node_id][0]

    async def ask(self, node_id, kind, body):
        node = self._by_id[node_id][1]
        self.answers_left -= 1
        if node is None or self.answers_left < 0:
            raise PeerRequestFailed("connection refused")
        answer = await answered(USAGE, ReportApi(node.recorder, self).answer, body)
        self.answer_sizes.append(len(answer))
        return answer


def stored_node(folder, jobs, hours=1, *, price=None, currency="USD", prefix=""):
    """A node on which each job used one GPU-hour and 1 kWh in each hour."""
    folder.mkdir()
    usage = Usage(3600, 3600, 3.6e6, unpriced_joules=3.6e6, unrated_joules=3.6e6)
    consumers = [Consumer("slurm", f"{prefix}{n}", f"job{n}", f"user{n % 7}") for n in range(jobs)]
    rows = {Bucket(HOUR + at, one, currency): usage for one in consumers for at in range(hours)}
    UsageStore(folder).add(rows, b"")
    return UsageNode(folder, Rates(price, currency))
