"""Builds and connects history, the timeline and AIOps. Disabled parts are never imported.

The *timeline* is the node's log of events. A *stop notice* tells peers that this agent is stopping
on purpose. The *demand record* is the history of the node's power demand. AIOps is the analysis of
root causes and failure risks.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from cluster.status.conditions import Condition, ConditionDocument
from esnode.agent.api.query_string import BadQuery, parse_query
from esnode.agent.api.routes import aiops as aiops_api
from esnode.agent.api.routes import minute_history
from esnode.agent.api.snapshot_cache import SnapshotCache
from esnode.agent.api.web import App, Request, Response, error_response
from esnode.agent.controller import Controller
from esnode.agent.web_view import LazyWebView
from esnode.base.clock import unix_seconds
from esnode.base.documents import Document
from esnode.config import Config
from esnode.control.schedulers.kubernetes.settings import kubernetes_settings
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.node_cluster import describe_node_cluster
from esnode.federation.service import ClusterService
from esnode.federation.stop_notices import LEAVE_NOTICE, STOP_NOTICE, StopNotices
from esnode.insights.history import timeline_log
from esnode.insights.history.minutes.recorder import DomainReading, MinuteRecorder
from esnode.insights.history.timeline import EventFilter
from esnode.jobs.manager import WorkloadManager
from esnode.jobs.model.job import Job
from esnode.model.documents.control import AlertTest
from esnode.model.documents.events import ClusterEventList
from esnode.model.documents.status_rows import HistoryState
from esnode.model.readings.snapshot import Snapshot
from esnode.model.routes.cluster import TIMELINE
from esnode.model.routes.node import AIOPS, DEMAND, HISTORY, HISTORY_EXPORT, TEST_ALERT
from esnode.power.node.controller import PowerController
from esnode.power.node.view import (
    cap_watts_of,
    domain_draws_of,
    rack_verdict_of,
    unbudgeted_rack_draw_of,
)
from esnode.telemetry.event_watch import EventWatch
from esnode.telemetry.metrics.model import AiopsStats, HistoryStats

if TYPE_CHECKING:
    from esnode.agent.alerts.job_notices import JobNotices
    from esnode.agent.alerts.service import ClusterAlerts, HeldJobs
    from esnode.control.alerts.delivery import Receiver
    from esnode.control.schedulers.kubernetes.pods import PodWatch
    from esnode.insights.aiops.service import AiopsService
    from esnode.insights.history.recorder import Recorder

_SCRAPED_SECONDS = 600.0
"""Twice the longest scrape interval that Prometheus can query across."""


class Insights:
    """The components that record and explain what happens on the node.

    The timeline and stop notices always exist. Metric history (`recorder`), the demand record, the
    pod watch, cluster alerts and AIOps are None unless the configuration enables them. The routes
    of a disabled part remain, and say how to enable it.
    """

    def __init__(
        self,
        config: Config,
        environment: Mapping[str, str],
        *,
        state_folder: Path,
        cache: SnapshotCache,
        cluster: ClusterService,
        power: PowerController,
        work: WorkloadManager,
        hardware_events: EventWatch,
        held_jobs: HeldJobs | None,
    ) -> None:
        self._cluster = cluster
        peers = ClusterPeers(cluster, state_folder)
        self.timeline = timeline_log.TimelineLog(state_folder, cluster.events, peers)
        self.recorder = _make_recorder(config, environment, cache)
        self.demand = _make_demand_recorder(config, state_folder, cache, power)
        self._minutes = _make_minute_recorder(config, state_folder, power)
        self._minutes_api = minute_history.MinuteHistoryApi(self._minutes, peers)
        cluster.serve(minute_history.SERIES, self._minutes_api.answer_series)
        cluster.serve(minute_history.HIGHEST_DRAWS, self._minutes_api.answer_highest)
        self.pods = _make_pod_watch(config, environment)
        self._peers = peers
        self.receivers = _make_alert_receivers(config)
        self._alerts = make_cluster_alerts(config, self.receivers, cache, cluster, peers, held_jobs)
        self._job_notices = _make_job_notices(self.receivers, work, state_folder, peers)
        self.aiops: AiopsService | None = None
        if config.enable_aiops:
            from esnode.insights.aiops import service

            self.aiops = service.AiopsService(
                service.AiopsDependencies(
                    state_folder=state_folder,
                    interval_seconds=config.scrape_interval,
                    work=work,
                    power=power,
                    hardware_events=hardware_events,
                    timeline=cluster.events,
                    peers=peers,
                    pods=self.pods,
                )
            )
        self._aiops_api = aiops_api.AiopsApi(self.aiops, peers)
        self.stop_notices = StopNotices(cluster.events, peers, cluster.publish_stop)
        cluster.serve(STOP_NOTICE, self.stop_notices.answer)
        cluster.serve(LEAVE_NOTICE, self.stop_notices.answer_leave)
        cluster.call_before_leaving(self.stop_notices.announce_leave)
        cluster.serve(timeline_log.EVENTS, self.timeline.answer)
        cluster.serve(aiops_api.AIOPS, self._aiops_api.answer)

    def controllers(self) -> dict[str, Controller]:
        """Return the loops of the enabled components."""
        advisory = partial(Controller, is_advisory=True)
        by_name = {"timeline": advisory(run=self.timeline.run)}
        if self._alerts:
            by_name["alerts"] = advisory(run=self._alerts.run)
        if self._job_notices:
            by_name["job-notices"] = advisory(run=self._job_notices.run)
        if self.pods:
            by_name["pods"] = advisory(run=self.pods.run)
        if self.aiops:
            by_name["aiops"] = advisory(run=self.aiops.run, observe=self.aiops.observe)
        if self.recorder:
            by_name["history"] = advisory(
                run=self.recorder.run, observe=self.recorder.observe, problem=self._history_problem
            )
        if self.demand:
            by_name["demand"] = advisory(run=self.demand.run, observe=self.demand.observe)
        if self._minutes:
            by_name["minutes"] = advisory(run=self._minutes.run, observe=self._minutes.observe)
        return by_name

    def job_changed(self, job: Job) -> None:
        """Pass a job's event on to the components that follow jobs."""
        if self.aiops:
            self.aiops.job_changed(job)
        if self._job_notices:
            self._job_notices.job_changed(job)

    def _history_problem(self) -> str:
        error = self.recorder.stats().error if self.recorder else ""
        return f"The metrics history is not recorded: {error}" if error else ""

    def add_routes(self, app: App) -> None:
        """Add the read-only routes, and the web view that renders them."""
        app.browser_route = LazyWebView(app)
        app.explain(BadQuery, lambda error: error_response(str(error), 400, "bad-order"))
        app.serve(AIOPS)(self._aiops_api.get)
        app.serve(TIMELINE)(self._get_timeline)
        self._minutes_api.add_routes(app)
        if self.recorder:
            from esnode.agent.api.routes.history import HistoryApi

            HistoryApi(self.recorder).add_routes(app)
        else:
            app.serve(HISTORY_EXPORT)(_history_is_off)
            app.serve(HISTORY)(_history_is_off)
        if self.demand:
            from esnode.agent.api.routes.history import HistoryApi

            HistoryApi(self.demand).add_demand_route(app)
        else:
            app.serve(DEMAND)(_demand_is_off)

    def add_controls(self, app: App) -> None:
        """Add the routes that only the control socket serves."""
        app.serve(TEST_ALERT)(self._test_alerts)

    def conditions(self) -> Iterable[Condition]:
        """Return the conditions of the alert receivers that cannot be reached."""
        if not self.receivers:
            return ()
        from esnode.agent.alerts.health import delivery_conditions

        return delivery_conditions(self.receivers)

    async def _test_alerts(self, request: Request) -> AlertTest | Response:
        if not self.receivers:
            advice = (
                "This agent has no alert receiver. Set alert_webhook_url or alertmanager_url, and "
                "restart the agent."
            )
            return error_response(advice, 409, "no-receiver")
        from esnode.agent.alerts.health import answer_test_request

        gets_cluster_alerts = self._alerts is not None and self._alerts.is_enabled()
        name = self._peers.own_name()
        return await answer_test_request(request, self.receivers, name, gets_cluster_alerts)

    def risk_scores(self) -> Mapping[str, int]:
        """Return the known failure risk scores by GPU UUID."""
        return self.aiops.risk_scores() if self.aiops else {}

    def aiops_stats(self) -> AiopsStats | None:
        """Return the figures for `/metrics`."""
        return self.aiops.stats() if self.aiops else None

    def history_stats(self) -> HistoryStats | None:
        """Return the figures for `/metrics`."""
        return self.recorder.stats() if self.recorder else None

    def status(self) -> Document:
        """Return the fields of `/status`; those of a disabled component are null."""
        stats = self.history_stats()
        return {
            "cluster": describe_node_cluster(self._cluster),
            "alert_receivers": self._alerts.status() if self._alerts else None,
            "history": stats
            and HistoryState(size_bytes=stats.size_bytes, error=stats.error or None),
            **(
                self.aiops.status()
                if self.aiops
                else {"rca_events": None, "risk_assessments": None}
            ),
        }

    async def _get_timeline(self, request: Request) -> ClusterEventList:
        return await self.timeline.cluster(parse_query(request, EventFilter))


async def _history_is_off(request: Request) -> Response:
    advice = "History is off. Set enable_local_tsdb = true and restart the agent."
    return error_response(advice, 404, "history-off")


async def _demand_is_off(request: Request) -> Response:
    advice = "The demand record is off. Set power_demand_retention_days and restart the agent."
    return error_response(advice, 404, "history-off")


def _make_alert_receivers(config: Config) -> list[Receiver]:
    if not (config.alertmanager_url or config.alert_webhook_url):
        return []
    from esnode.control.alerts.delivery import make_receivers

    return make_receivers(config)


def _make_job_notices(
    receivers: Sequence[Receiver], work: WorkloadManager, state_folder: Path, peers: ClusterPeers
) -> JobNotices | None:
    webhooks = [receiver for receiver in receivers if not receiver.is_alertmanager]
    if not webhooks:
        return None
    from esnode.agent.alerts.job_notices import JobNotices

    return JobNotices(webhooks, work, state_folder, peers.own_name)


def make_cluster_alerts(
    config: Config,
    receivers: Sequence[Receiver],
    cache: SnapshotCache,
    cluster: ClusterService,
    peers: ClusterPeers,
    held_jobs: HeldJobs | None = None,
) -> ClusterAlerts | None:
    """Build the sender of cluster alerts; None if it is off or has no receiver."""
    # A site with an Alertmanager may get the same alerts from the Prometheus rules.
    is_auto = config.cluster_alerts == "auto" and not config.alertmanager_url
    if not (receivers and (is_auto or config.cluster_alerts == "on")):
        return None
    from esnode.agent.alerts.service import ClusterAlerts

    def conditions() -> list[ConditionDocument]:
        return list(json.loads(cache.latest.status)["conditions"]) if cache.latest else []

    is_muted = partial(_is_scraped, cache) if is_auto else lambda: False
    webhooks_first = sorted(receivers, key=lambda receiver: receiver.is_alertmanager)
    return ClusterAlerts(webhooks_first, cluster, peers, conditions, is_muted, held_jobs)


def _is_scraped(cache: SnapshotCache) -> bool:
    """Whether Prometheus watches this agent, so that its rules may send the same alerts."""
    scraped_at = cache.scraped_at_seconds
    return scraped_at is not None and trio.current_time() - scraped_at < _SCRAPED_SECONDS


def _make_demand_recorder(
    config: Config, state_folder: Path, cache: SnapshotCache, power: PowerController
) -> Recorder | None:
    if not config.power_demand_retention_days:
        return None
    from esnode.insights.history.demand import DemandRecorder

    def latest() -> tuple[float, Snapshot]:
        assert cache.latest is not None  # the recorder wakes after a tick
        return cache.latest.unix_seconds, cache.latest.snapshot

    return DemandRecorder(
        state_folder,
        config,
        power,
        latest,
        partial(rack_verdict_of, power),
        partial(cap_watts_of, power),
    )


def _make_minute_recorder(
    config: Config, state_folder: Path, power: PowerController
) -> MinuteRecorder | None:
    if not config.power_demand_retention_days:
        return None

    def domains() -> list[DomainReading]:
        readings = [
            DomainReading(domain.domain_id, draw, domain.peak_watts)
            for domain, draw in domain_draws_of(power)
        ]
        if rack := unbudgeted_rack_draw_of(power):
            readings.append(DomainReading(*rack, peak_watts=None, has_bound=False))
        return readings

    return MinuteRecorder(state_folder, config, domains, cap_watts=partial(cap_watts_of, power))


def _make_recorder(
    config: Config, environment: Mapping[str, str], cache: SnapshotCache
) -> Recorder | None:
    if not config.enable_local_tsdb:
        return None
    from esnode.insights.history.database import history_directory
    from esnode.insights.history.recorder import Recorder

    def latest() -> tuple[float, bytes]:
        assert cache.latest is not None  # the recorder wakes after a tick
        return cache.latest.unix_seconds, cache.latest.exposition.body()

    return Recorder(history_directory(config, environment), config, latest)


def _make_pod_watch(config: Config, environment: Mapping[str, str]) -> PodWatch | None:
    settings = kubernetes_settings(config, environment)
    if settings is None or not (config.enable_aiops or config.scheduler == "kubernetes"):
        return None
    from esnode.control.schedulers.kubernetes.client import KubernetesClient
    from esnode.control.schedulers.kubernetes.pods import PodWatch

    with_events = config.enable_aiops and config.kubernetes_watch_events
    return PodWatch(KubernetesClient(settings), unix_seconds, with_events=with_events)
