"""Nodes with real job tables and lists, behind the real route and web view. No job runs."""

import json
from functools import partial
from itertools import count

import trio

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from esnode.agent.api.names.audience import Restriction
from esnode.agent.api.names.middleware import hiding_names
from esnode.agent.api.routes.job_list import add_job_list_route
from esnode.agent.api.routes.web_view import WebView
from esnode.agent.api.web import App, Request, Response
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.jobs.cluster.queries.listing import JobLister
from esnode.jobs.cluster.queries.listing_wire import LISTING, JobList, JobListRequest
from esnode.jobs.cluster.recovery.recovery import HeldBackup
from esnode.jobs.document import JobView
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.records import Result
from esnode.jobs.model.state import JobTable
from esnode.jobs.placement.decisions import QueueStanding
from esnode.views.web.documents import PublicDocuments
from tests.support.builders import job_records
from tests.support.builders.calls import answered
from tests.support.builders.cluster_known import describe_cluster, known, member
from tests.support.builders.job_backups import backup


class JobsOnly:
    """The part of a `WorkloadManager` that a list reads."""

    snapshot = None

    def __init__(self, records=()):
        self.job_table = JobTable(records)
        self.waits = {}
        self.positions = {}

    def standing_of(self, job):
        position = self.positions.get(job.id)
        return position and QueueStanding(position, *[None] * (len(QueueStanding._fields) - 1))

    def view(self, job_id):
        job = self.job_table.get(job_id)
        return JobView(job=job, waits=self.waits.get(job_id, ()), standing=self.standing_of(job))


class ListedCluster:
    """The nodes n1, n2 and so on. A reader asks n1."""

    def __init__(self, node_count=2):
        self.nodes = {
            f"n{at}": PeerNode(node_id=NodeId(bytes([at]) * 16), name=f"n{at}", rack="r01")
            for at in range(1, node_count + 1)
        }
        self.work = {name: JobsOnly() for name in self.nodes}
        self.listers = {
            name: JobLister(work=work, peers=self, clock=trio.current_time)
            for name, work in self.work.items()
        }
        self.listers["n1"].held_jobs = self._backups
        self.older = set()
        """These nodes answer as agents of 0.13.0 do."""
        self.requests_count = 0
        self._numbers = count(1)
        self._positions = count(1)
        app = App()
        add_job_list_route(app, self.listers["n1"])
        status = describe_cluster(known(*map(member, range(2, node_count + 1))))
        for path, document in (("/status", {"hostname": "n1"}), ("/v1/cluster", status)):
            app.add_route(path, partial(_serve, document), ["GET"])
        self._apps = {False: app, True: hiding_names(app, Restriction())}
        self._views = {hides: WebView(app) for hides, app in self._apps.items()}

    def add(self, node, name, user="ada", state="queued", reason="", **end):
        """Add a job, and return its ID."""
        number = next(self._numbers)
        job_id, at = JobId(f"01jd{number:022}"), job_records.NOW + number
        spec = replace(job_records.SPEC, name=name)
        records = [job_records.submitted(job_id, spec=spec, at=at, user=user)]
        if state == "queued":
            self.work[node].positions[job_id] = next(self._positions)
            self.work[node].waits[job_id] = (reason or "needs 1 GPU, and 0 of 8 are free",)
        else:
            records.append(job_records.starting(job_id, at=at))
        if state not in ("queued", "running"):
            ended = job_records.ended(job_id, result=Result(state), at=at, **end)
            records.append(replace(ended, reason=reason or ended.reason))
        for record in records:
            self.work[node].job_table.apply(record)
        return job_id

    def records(self):
        """Return the nodes' own records of their jobs."""
        return [job for work in self.work.values() for job in work.job_table]

    def silence(self, name):
        self.nodes[name] = replace(self.nodes[name], is_live=False)

    async def document(self, query="", *, hides_names=False):
        answer = await PublicDocuments(self._apps[hides_names]).get(f"/v1/cluster/jobs?{query}", 0)
        return answer.document or {"error": answer.error}

    async def html(self, query, *, hides_names=False):
        request = Request({"headers": [], "query_string": query.encode()})
        return (await self._views[hides_names].respond(request)).body.decode()

    async def _backups(self, silent):
        return [
            HeldBackup(backup=backup(job, node=node.node_id.hex(), node_name=name), has_spec=True)
            for name, node in self.nodes.items()
            if node.node_id in silent
            for job in self.work[name].job_table
            if job.result is not Result.SUCCEEDED
        ]

    # What the listers know of their peers

    def own(self):
        return self.nodes["n1"]

    def others(self):
        return tuple(self.nodes.values())[1:]

    async def ask(self, node_id, kind, body):
        self.requests_count += 1
        name = f"n{node_id[0]}"
        if not self.nodes[name].is_live:
            raise PeerRequestFailed("connection refused")
        answer = self.listers[name].answer
        if name in self.older:
            answer = partial(_answer_as_before, self.listers[name])
        return await answered(LISTING, answer, body)


def _answer_as_before(lister, peer, request):
    listing = lister.own_jobs(JobListRequest(*request[:3]))
    jobs = [replace(job, coded_why=None) for job in listing.jobs]
    return JobList.of(jobs, listing.more_count, listing.more_waiting_count)


async def _serve(document, request):
    return Response(json.dumps(document), media_type="application/json")
