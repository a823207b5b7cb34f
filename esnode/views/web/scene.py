"""The documents behind one page.

A page of the web view is rendered from the agent's own public JSON routes. In a large cluster, the
cluster status lists only the nodes of racks with problems and of racks that were asked for by name.
It names the other racks under `summarized_racks`.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Any, cast

import trio

from esnode.base.clock import unix_seconds
from esnode.client import problems_path
from esnode.jobs.model.list_filter import sweep_pattern
from esnode.model.documents.cluster import ClusterStatus, DomainSummary
from esnode.model.documents.gpus import GpuRow
from esnode.model.documents.jobs import ClusterJob, JobListPart
from esnode.model.documents.verdict import VerdictCause
from esnode.model.domain_draw import highest_ratio
from esnode.model.routes.jobs import CLUSTER_GPUS, CLUSTER_JOBS
from esnode.model.routes.node import MINUTE_HISTORY
from esnode.model.routes.route import Route
from esnode.power.wiring.ids import is_circuit_domain
from esnode.sdk.alerts import domain_racks
from esnode.views.text.gpus import missing_gpus
from esnode.views.text.jobs.table import has_ended, is_waiting, missing_jobs
from esnode.views.web.address import CHART_SECONDS, USAGE_SECONDS, Address, link
from esnode.views.web.documents import Answer, PublicDocuments
from esnode.views.web.job_text import has_failed
from esnode.views.web.local_time import LocalClock

ASKED_NODES_MAX = 64
"""Listing GPUs and jobs takes a request to every node. A larger cluster is listed by rack."""
PAGE_JOBS = 100
"""The rows of waiting jobs on a page, and of ended ones."""
_CHART_POINTS = 150
_MINUTES_SECONDS_MIN = 20.0
_USAGE_SECONDS_MIN = 15.0
_USAGE_SECONDS_PER_NODE = 1.0
"""A report reads the disk of every node."""
EVENTS_MAX = 8
_SLOW_DOCUMENT_REFRESHES = 3
"""The timeline is read only on every third refresh."""
_NOTHING = Answer({})


@dataclass
class Scene:
    """The documents that one page is rendered from.

    A page's `read` function fetches documents into `answers`, on the event loop. Its `describe`
    function then runs in a thread, and uses the properties to look at them.
    """

    address: Address
    documents: PublicDocuments
    lifetime_seconds: float
    """How long a fetched document may be reused, at least."""
    answers: dict[str, Answer] = field(default_factory=dict)
    """The fetched documents, by the name that `read` was given."""
    zone: str = ""
    """The reader's time zone, as its cookie names it."""

    async def read(self, name: str, path: str, lifetime_seconds: float = 0.0, **more: Any) -> None:
        """Fetch one document into `answers`."""
        seconds = max(self.lifetime_seconds, lifetime_seconds)
        self.answers[name] = await self.documents.get(path, seconds, **more)

    async def read_cluster(self, *named: str) -> None:
        """Fetch the node's and the cluster's status, with the nodes of the named racks or nodes."""
        await self.read("status", "/status")
        await self.read("cluster", problems_path())
        if named and self.cluster and "summarized_racks" in self.cluster:
            await self.read("cluster", problems_path(*named))

    async def read_work(
        self, rack: str = "", *, with_ended: bool = False, is_folded: bool = True, **only: str
    ) -> None:
        """Fetch the GPUs and a page of the jobs of one rack, or of a small cluster.

        `only` has the filters of `GET /v1/cluster/jobs`, which the nodes apply.
        """
        if not (self.is_small or rack):
            return
        query = link(
            standalone="1",
            all="1" if with_ended else None,
            fold="1" if is_folded else None,
            rack=rack,
            **{"limit": str(PAGE_JOBS), **only},
        )
        await together(
            partial(self.read, "gpus", CLUSTER_GPUS.target() + link(rack=self._scope(rack))),
            partial(self.read, "jobs", CLUSTER_JOBS.target() + query),
        )

    def _scope(self, rack: str) -> str | None:
        """In a small cluster, all pages share one list of the GPUs."""
        return None if self.is_small else rack

    async def read_events(self, limit: int = 2 * EVENTS_MAX, **only: str) -> None:
        """Fetch the latest events of a small cluster."""
        if self.is_small:
            path = "/v1/cluster/timeline" + link(limit=str(limit), **only)
            await self.read("events", path, _SLOW_DOCUMENT_REFRESHES * self.lifetime_seconds)

    async def read_history(self, name: str, route: str, metrics: Sequence[str]) -> None:
        """Fetch this node's stored series for the page's period."""
        seconds = CHART_SECONDS[self.address.period]
        path = route + link(metric=",".join(metrics), points=str(_CHART_POINTS))

        def start() -> str:
            return f"&from={round(1000 * (unix_seconds() - seconds))}"

        # The fragment only gives each period its own place in the cache.
        await self.read(name, f"{path}#{seconds}", seconds / _CHART_POINTS, more_query=start)

    async def read_minutes(self, node: str, metrics: Sequence[str], name: str = "minutes") -> None:
        """Fetch series of a node's minute history for the page's period."""
        seconds = CHART_SECONDS[self.address.period]
        query = link(node=node, metric=",".join(metrics), seconds=str(seconds))
        lifetime_seconds = max(_MINUTES_SECONDS_MIN, seconds / _CHART_POINTS / 10)
        await self.read(name, MINUTE_HISTORY.target() + query, lifetime_seconds)

    async def read_usage(self, by: str, period: str) -> None:
        """Fetch the usage report of a period under the name `by`."""
        lifetime_seconds = max(_USAGE_SECONDS_MIN, _USAGE_SECONDS_PER_NODE * self.node_count)

        def start() -> str:
            return f"&since={max(0, round(unix_seconds()) - USAGE_SECONDS[period])}"

        await self.read(by, f"/v1/report?by={by}#{period}", lifetime_seconds, more_query=start)

    @cached_property
    def clock(self) -> LocalClock:
        """Formats times. Only `describe` may use it, because it reads a file."""
        return LocalClock(self.zone)

    def document(self, name: str) -> dict[str, Any]:
        """Return a document; empty if it was not read, or is unavailable."""
        return self.answers.get(name, _NOTHING).document

    def document_of[Document](self, name: str, route: Route[Document]) -> Document | None:
        """Return the document that was read from `route` under this name; None if there is none."""
        return cast("Document | None", self.document(name) or None)

    @property
    def cluster(self) -> ClusterStatus | None:
        """None outside a cluster."""
        return cast("ClusterStatus", self.document("cluster")) or None

    @property
    def is_standalone(self) -> bool:
        """Whether the node is in no cluster, as opposed to being unable to reach its own."""
        is_cut_off = bool(self.document("gpus").get("warning"))
        return self.answers["cluster"].code == "no-cluster" and not is_cut_off

    @property
    def node_count(self) -> int:
        """The size of the cluster."""
        return self.cluster["cluster"]["nodes"]["total"] if self.cluster else 1

    @property
    def is_small(self) -> bool:
        """Whether a page may ask every node."""
        is_summarized = self.cluster is not None and "summarized_racks" in self.cluster
        return self.node_count <= ASKED_NODES_MAX and not is_summarized

    @property
    def own_name(self) -> str:
        """The name of the node that serves the page, as the listings give it."""
        if self.cluster:
            return self.cluster["asked"]["name"]
        listed = [node["name"] for node in self.document("jobs").get("nodes", ())]
        return str(listed[0] if listed else self.document("status").get("hostname", "this node"))

    @property
    def gpus(self) -> list[GpuRow]:
        """The rows of `esnode gpus`."""
        listing = self.document_of("gpus", CLUSTER_GPUS)
        return list(listing["gpus"]) if listing else []

    @property
    def jobs(self) -> list[ClusterJob]:
        """The rows of `esnode jobs`."""
        listing = self.document_of("jobs", CLUSTER_JOBS)
        return list(listing["jobs"]) if listing else []

    @cached_property
    def racks_of_nodes(self) -> dict[str, str]:
        """The rack of each listed node, by name."""
        return (
            {node["name"]: node["rack"] for node in self.cluster["nodes"]} if self.cluster else {}
        )

    @cached_property
    def _domains_by_rack(self) -> dict[str, list[DomainSummary]]:
        if self.cluster is None:
            return {}
        racks = domain_racks(self.cluster)
        domains = self.cluster.get("domains", ())
        by_rack: dict[str, list[DomainSummary]] = {}
        for domain in sorted(domains, key=lambda domain: -highest_ratio(domain)):
            for rack in racks[domain["id"]]:
                by_rack.setdefault(rack, []).append(domain)
        return by_rack

    def circuits_of(self, rack: str) -> list[DomainSummary]:
        """Return the phases, banks and lines that a rack loads, the closest to its bound first."""
        return [one for one in self._domains_by_rack.get(rack, ()) if is_circuit_domain(one["id"])]

    def domains_above(self, rack: str) -> list[DomainSummary]:
        """Return the rows and feeds that contain a rack, the closest to its bound first."""
        domains = self._domains_by_rack.get(rack, ())
        return [one for one in domains if not is_circuit_domain(one["id"])]

    def binding_domain(self, rack: str) -> DomainSummary | None:
        """Return the circuit, row or feed that holds a rack's nodes back, if one does."""
        domains = self._domains_by_rack.get(rack, ())
        binding = (one for one in domains if one.get("is_binding") and not one.get("is_shadow"))
        return max(binding, key=lambda domain: bool(domain["limit_watts"]), default=None)

    @cached_property
    def names(self) -> set[str]:
        """The names of nodes, racks and users, which keep their case at a sentence's start."""
        listed = {name for job in self.jobs for name in (job["node_name"], job["user"])}
        return {self.own_name, *self.racks_of_nodes, *self.racks_of_nodes.values(), *listed}

    def listed_rack(self) -> str:
        """Return the rack to which a list is restricted; empty if none. Raises `NotFound`."""
        name = self.address.rack
        racks = self.cluster["racks"] if self.cluster else ()
        if name and not any(rack["id"] == name for rack in racks):
            raise NotFound(f"There is no rack named {name} in this cluster.")
        return name

    def power_fault(self, job: ClusterJob) -> VerdictCause | None:
        """Return the fault that leaves a job's rack less power than its budget has."""
        name = self.racks_of_nodes.get(job["node_name"])
        for rack in self.cluster["racks"] if self.cluster else ():
            if rack["id"] == name and "verdict" in rack:
                return rack["verdict"].get("cause")
        return None

    def job_link(self, job: ClusterJob) -> str:
        """Link to a job's page."""
        return self.job_link_on(job["id"], job["node_name"])

    def job_link_on(self, job_id: str, node_name: str) -> str:
        """Link to the page of a job that ran on a node."""
        return link(job=job_id, rack=None if self.is_small else self.racks_of_nodes.get(node_name))

    def missing_gpus(self) -> list[str]:
        """Say whose GPUs are not listed, and why."""
        if document := self.document_of("gpus", CLUSTER_GPUS):
            return list(missing_gpus(document))
        return self._errors("gpus")

    def missing_jobs(self) -> list[str]:
        """Say whose jobs are not listed, and why."""
        if document := self.document_of("jobs", CLUSTER_JOBS):
            return list(missing_jobs(document["nodes"]))
        return self._errors("jobs")

    def job_part(self, *names: str) -> JobListPart:
        """Return the counts of the running, the waiting or the ended jobs; by default, of all."""
        document = self.document_of("jobs", CLUSTER_JOBS)
        parts = document["parts"] if document else []
        parts = [part for part in parts if not names or part["part"] in names]
        if len(parts) == 1:
            return parts[0]
        return {
            "part": "",
            "job_count": sum(part["job_count"] for part in parts),
            "is_count_complete": all(part["is_count_complete"] for part in parts),
            "has_more": any(part["has_more"] for part in parts),
            "next_cursor": None,
        }

    def sweep_link(self, job: ClusterJob) -> str:
        """Link to the jobs for which a folded row stands."""
        show = "waiting" if is_waiting(job) else "failed" if has_failed(job) else "ended"
        rack = self.address.rack if self.is_small else self.racks_of_nodes.get(job["node_name"])
        name = sweep_pattern(job["name"])
        return link(view="jobs", rack=rack, user=job["user"], name=name, show=show)

    def holders(self, gpu: GpuRow) -> tuple[list[ClusterJob], list[str]]:
        """Return the listed jobs that hold a GPU, and the names of its other workloads."""
        keys = ((job_id, gpu["node_name"]) for job_id in gpu.get("job_ids", ()))
        jobs = [self._running_jobs[key] for key in keys if key in self._running_jobs]
        others = Counter(gpu["jobs"]) - Counter(job["name"] for job in jobs)
        return jobs, list(others.elements()) if len(gpu["jobs"]) > len(jobs) else []

    @cached_property
    def _running_jobs(self) -> dict[tuple[str, str], ClusterJob]:
        return {(job["id"], job["node_name"]): job for job in self.jobs if not has_ended(job)}

    def _errors(self, name: str) -> list[str]:
        return list(filter(None, [self.answers.get(name, _NOTHING).error]))


async def together(*reads: Callable[[], Awaitable[None]]) -> None:
    """Run reads concurrently, so that a silent node delays a page only once."""
    async with trio.open_nursery() as nursery:
        for read in reads:
            nursery.start_soon(read)


class NotFound(Exception):
    """The page's rack, node or job does not exist. The message is shown to the reader."""
