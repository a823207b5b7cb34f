"""The latest response to each query, and the view of them that a screen gets. No I/O."""

from collections import defaultdict, deque
from dataclasses import dataclass, field
from math import inf
from typing import Any, NamedTuple, cast

from esnode.base.clock import unix_seconds
from esnode.model.documents.cluster import Alert, ClusterStatus
from esnode.model.documents.jobs import ClusterJobList
from esnode.model.documents.overview import NodeOverview
from esnode.model.documents.power import NodePowerStatus
from esnode.model.documents.status import NodeStatus
from esnode.model.routes import cluster as cluster_routes
from esnode.model.routes import control as control_routes
from esnode.model.routes import jobs as job_routes
from esnode.model.routes import migration as migration_routes
from esnode.model.routes import node as node_routes
from esnode.model.routes import power as power_routes
from esnode.model.routes import route as routes
from esnode.sdk.alerts import list_alerts, standalone_alerts
from esnode.views.console.intents import Route
from esnode.views.text.node_overview import REFRESH_SECONDS

Document = dict[str, Any]
SAMPLES_MAX = 300
"""The most samples that a `Trend` keeps."""
UNUSED_SECONDS = 600.0
"""Responses and samples that no screen has used for this long are dropped."""
_WATCH_INTERVALS = 3
"""Refresh intervals between the requests of a watched query."""


class Query[DocumentT](NamedTuple):
    """A document that the console polls while a screen uses it."""

    path: str
    schema: str
    node: str = ""
    """The id of another node; empty for the connected agent."""
    seconds: float | None = None
    """Polling interval; None is the console's."""
    window_seconds: int = 0
    """For history: how far back each request reaches."""

    @staticmethod
    def of[Other](
        route: routes.Route[Other],
        *segments: str,
        query: routes.Query | None = None,
        seconds: float | None = None,
    ) -> Query[Other]:
        """Return the query of a route, whose document may have any version of its schema."""
        schema = route.schema.rstrip("0123456789")
        return Query(route.target(*segments, query=query), schema, seconds=seconds)


STATUS = Query.of(node_routes.STATUS)
SETTINGS = Query.of(node_routes.SETTINGS, seconds=10)
POWER = Query.of(power_routes.NODE_POWER)
CONTROL = Query.of(control_routes.CONTROL_STATUS)
JOBS = Query.of(job_routes.NODE_JOBS)
MIGRATIONS = Query.of(migration_routes.MIGRATIONS)
SCHEDULER = Query.of(migration_routes.SCHEDULER)
POLICY = Query.of(control_routes.POLICY_STATUS)
EFFICIENCY = Query.of(control_routes.EFFICIENCY)
EVENTS = Query.of(node_routes.GPU_EVENTS)
CLUSTER = Query.of(cluster_routes.CLUSTER_STATUS)
CLUSTER_GPUS = Query.of(job_routes.CLUSTER_GPUS)
_JOB_ROWS: routes.Query = {"all": True, "limit": "200"}
CLUSTER_JOBS = Query.of(job_routes.CLUSTER_JOBS, query={**_JOB_ROWS, "fold": True})
DISCONNECTED = "disconnected"
"""The error code of a query whose `ssh` or `kubectl` connection failed."""
MACHINE: Query[NodeOverview] = Query("machine", "", seconds=REFRESH_SECONDS)
"""The node overview, which is read without the agent."""
JOB_LOG = "job-log"
"""The schema of a query for a job's output; the path is the job's id."""


def jobs_of_node(name: str) -> Query[ClusterJobList]:
    """Return the query of one node's jobs."""
    return Query.of(job_routes.CLUSTER_JOBS, query={**_JOB_ROWS, "node": name, "fold": True})


@dataclass
class Entry:
    """The state of a query. After an error, the previous document remains."""

    document: Document | None = None
    error: str = ""
    error_code: str = ""
    received_at: float = -inf
    requested_at: float = -inf
    is_pending: bool = False


@dataclass
class Trend:
    """One value per refresh; None where refreshes were missed."""

    values: deque[float | None] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))
    sampled_at: float = -inf

    def add(
        self, value: float | None, at: float, interval_seconds: float, *, hold: int = 0
    ) -> None:
        """Add a sample; one that follows within half an interval replaces the last.

        The last sample stays valid for `hold` intervals.
        """
        steps = round((at - self.sampled_at) / interval_seconds) if self.values else 1
        if steps == 0:
            self.values[-1] = value
            return
        missed = min(steps - 1, SAMPLES_MAX) if steps > 2 else 0  # a late response is no gap
        filler = self.values[-1] if missed and steps <= hold else None
        self.values.extend([*[filler] * missed, value])
        self.sampled_at = at


@dataclass
class Store:
    """Everything that the console has received."""

    interval_seconds: float
    entries: defaultdict[Query[Any], Entry] = field(default_factory=lambda: defaultdict(Entry))
    trends: defaultdict[tuple[Query[Any], str], Trend] = field(
        default_factory=lambda: defaultdict(Trend)
    )
    watched: set[Query[Any]] = field(default_factory=set)
    """Queries that are polled less often."""
    _alerts_source: ClusterStatus | NodeStatus | None = field(default=None, init=False)
    """The document that `_alerts` was computed from."""
    _alerts: list[Alert] = field(default_factory=list, init=False)

    def document[DocumentT](self, query: Query[DocumentT]) -> DocumentT | None:
        """Return the latest response to a query; None if there is none."""
        return cast("DocumentT | None", self.entries[query].document or None)

    @property
    def cluster(self) -> ClusterStatus | None:
        """The latest cluster status; None if there is none, or if the node has left."""
        entry = self.entries[CLUSTER]
        return None if entry.error_code == "no-cluster" and entry.error else self.document(CLUSTER)

    @property
    def alerts(self) -> list[Alert]:
        """The cluster's alerts or, without a cluster status, the node's; worst first."""
        cluster = self.cluster
        status = self.document(STATUS)
        source = cluster or status
        if source is not self._alerts_source:
            if cluster:
                self._alerts = list_alerts(cluster)
            else:
                name = status.get("hostname", "") if status else ""
                conditions = (status.get("conditions") if status else None) or ()
                self._alerts = standalone_alerts(name, conditions, unix_seconds())
            self._alerts_source = source
        return self._alerts

    def sample(self, query: Query[Any], name: str, value: float | None) -> list[float | None]:
        """Record a value of a query's latest document, and return its recent values."""
        trend = self.trends[query, name]
        hold = 0 if query == STATUS else _WATCH_INTERVALS + 1
        trend.add(value, self.entries[query].received_at, self.interval_seconds, hold=hold)
        return list(trend.values)

    def due_at(self, query: Query[Any]) -> float:
        """Return when the query should be sent next."""
        entry = self.entries[query]
        interval = query.seconds or self.interval_seconds
        if query in self.watched:
            interval *= _WATCH_INTERVALS
        return inf if entry.is_pending else entry.requested_at + interval

    def prune(self, now: float, used: set[Query[Any]]) -> None:
        """Bound the memory of a console that runs for weeks."""
        for query, entry in list(self.entries.items()):
            if query not in used and now - entry.requested_at > UNUSED_SECONDS:
                del self.entries[query]
        for key, trend in list(self.trends.items()):
            if now - trend.sampled_at > UNUSED_SECONDS + self.interval_seconds:
                del self.trends[key]


class Unavailable(Exception):
    """A screen lacks a document that it cannot do without."""


@dataclass
class View:
    """The input of a screen. Reading a document subscribes to it.

    A screen never sends a request. Each read notes its query in `used` or `watched`, and returns
    the document that the store has now. The poller then fetches those queries, and the page is
    built again.
    """

    store: Store
    route: Route
    toggled: set[str]
    """Tree rows that the user has expanded or collapsed."""
    history_seconds: int
    """The range of charts; 0 shows the samples of this session."""
    used: set[Query[Any]] = field(default_factory=lambda: {STATUS})
    watched: set[Query[Any]] = field(default_factory=lambda: {CLUSTER})
    """The header and the banner need the cluster status on every screen."""
    is_narrow: bool = False
    """Whether the terminal is so small that a screen should put its essentials first."""

    def of_node[DocumentT](self, query: Query[DocumentT]) -> Query[DocumentT]:
        """Direct a query to the node that the user has opened."""
        return query._replace(node=self.route.node.id) if self.route.node else query

    def read[DocumentT](self, query: Query[DocumentT]) -> DocumentT | None:
        """Return the latest document; None if there is none."""
        self.used.add(query)
        return self.store.document(query)

    def read_slowly[DocumentT](self, query: Query[DocumentT]) -> DocumentT | None:
        """Like `read`, but poll less often: for a document that is costly or changes slowly."""
        self.watched.add(query)
        return self.store.document(query)

    def get(self, query: Query[Any]) -> Document:
        """Like `read`, but untyped, and empty if there is no document."""
        return self.read(query) or {}

    def watch(self, query: Query[Any]) -> Document:
        """Like `read_slowly`, but untyped, and empty if there is no document."""
        return self.read_slowly(query) or {}

    def why_missing(self, query: Query[Any]) -> str:
        """Return why there is no document; empty if there is one."""
        read = self.read_slowly if query in self.watched else self.read
        return "" if read(query) else self.store.entries[query].error or "Loading…"

    def require[DocumentT](self, query: Query[DocumentT]) -> DocumentT:
        """Return the latest document, or raise `Unavailable`."""
        reason = self.why_missing(query)
        if reason or (document := self.read(query)) is None:
            raise Unavailable(reason)
        return document

    @property
    def status(self) -> NodeStatus:
        """The status of the open node. May raise `Unavailable`."""
        return self.require(self.of_node(STATUS))

    @property
    def cluster(self) -> ClusterStatus | None:
        """The cluster as the connected agent sees it; None if there is no document."""
        self.read(CLUSTER)
        return self.store.cluster

    def require_cluster(self) -> ClusterStatus:
        """Return the cluster's document, or raise `Unavailable`."""
        return self.require(CLUSTER)

    def power(self, query: Query[NodePowerStatus] = POWER) -> NodePowerStatus | None:
        """Return a node's power document; None if there is none."""
        return self.read(query)
