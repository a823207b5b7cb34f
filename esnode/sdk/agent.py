"""Reads a cluster through one agent."""

import os
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Self, cast
from urllib.parse import urlencode

from cluster.power.domain_ids import rack_domain_id
from esnode.base.clock import unix_seconds
from esnode.base.inputs.names import fold_name
from esnode.client import AgentEndpoint, fetch_status, request_document
from esnode.client.routes import fetch
from esnode.model.routes.cluster import CLUSTER_EVENTS, CLUSTER_STATUS
from esnode.model.uncoded_text import event_code
from esnode.sdk.base.context import read_power, read_rack_power
from esnode.sdk.base.errors import InvalidRequest, Rejected, translated
from esnode.sdk.base.progress import OnProgress, check_seconds

if TYPE_CHECKING:
    from esnode.model.documents.capacity import RackCapacity
    from esnode.sdk.documents import (
        ClusterEvent,
        ClusterStatus,
        DomainStatus,
        JobListing,
        LimitDocument,
        NodePowerStatus,
        NodeStatus,
    )

_LISTING_SECONDS = 30.0
_REPORT_SECONDS = 340.0
_WEEK = timedelta(days=7)


class Agent:
    """A connection to one agent, which answers for the whole cluster. It needs no keys.

    Every method raises `EsnodeError`.
    """

    def __init__(self, endpoint: AgentEndpoint) -> None:
        self.endpoint = endpoint

    @classmethod
    @contextmanager
    def connect(
        cls,
        socket: str | os.PathLike[str] | None = None,
        *,
        state_dir: str | os.PathLike[str] | None = None,
        url: str | None = None,
    ) -> Iterator[Self]:
        """Connect for the length of a ``with`` block. A lost connection is reopened on next use.

        Without arguments, ``ESNODE_*`` variables and ``esnode.toml`` select the agent, as they do
        for the ``esnode`` command.

        Args:
            socket: as ``--socket``: a path, ``ssh://[USER@]HOST`` or ``kubernetes://NAMESPACE``.
            state_dir: as ``--state-dir``.
            url: as ``--agent``: the agent's HTTP address, which serves only reads.
        """
        from contextlib import ExitStack

        from esnode.connection import open_endpoint

        with ExitStack() as stack:
            with translated():
                endpoint = stack.enter_context(
                    open_endpoint(
                        socket,
                        state_dir=state_dir,
                        agent_url=url,
                        read_only=url is not None,
                        reconnect=True,
                    )
                )
            yield cls(endpoint)

    @translated()
    def status(self) -> "NodeStatus":
        """Return the health and telemetry of the agent's node."""
        return fetch_status(self.endpoint)

    @translated()
    def cluster(self) -> "ClusterStatus":
        """Return every rack and node."""
        return fetch(self.endpoint, CLUSTER_STATUS)

    @translated()
    def power(self) -> "NodePowerStatus":
        """Return the cap and the devices of the agent's node, and its power domains."""
        return read_power(self.endpoint)

    @translated()
    def rack_power(self, rack: str) -> "DomainStatus":
        """Return the budget, draw, grade and slots of any rack.

        Raises:
            Rejected: the rack is unknown or has no budget, or none of its nodes answers.
        """
        from cluster.base.ids import parse_rack

        name = parse_rack(fold_name(rack))
        power = read_rack_power(self.endpoint, name, read_power(self.endpoint)["rack"])
        for domain in power["currencies"]:
            if domain["currency"] == rack_domain_id(name):
                return domain
        if power.get("is_governed"):
            raise Rejected(f"no node of rack {name} answers; see `esnode cluster status`")
        raise Rejected(f"rack {name} is unknown or has no power budget; see `esnode power status`")

    @translated()
    def limits(self, *, include_ended: bool = False) -> "list[LimitDocument]":
        """Return the temporary limits of all racks, oldest first."""
        from esnode.power.report.status_limits import OVER
        from esnode.sdk.curtailment.limit_status import fetch_limits

        limits = fetch_limits(self.endpoint)["limits"]
        return [limit for limit in limits if include_ended or limit["state"] not in OVER]

    @translated()
    def jobs(
        self,
        *,
        include_ended: bool = False,
        users: Collection[str] = (),
        states: Collection[str] = (),
        name: str = "",
    ) -> "JobListing":
        """Return the jobs of all nodes. The agent caches the listing for a second or more.

        Args:
            include_ended: also list the jobs that have ended. `states` implies this.
            users: only the jobs of these users.
            states: only the jobs in these states, as for `esnode jobs --state`.
            name: only the jobs whose name contains this text, or matches this pattern.
        """
        from esnode.jobs.model.list_filter import parse_states
        from esnode.sdk.jobs.job_filter import JobFilter
        from esnode.sdk.jobs.jobs import fetch_cluster_jobs

        if isinstance(users, str) or isinstance(states, str):
            raise InvalidRequest('users and states take a list, such as ["ada"]')
        try:
            wanted = JobFilter(frozenset(users), parse_states(states), name)
        except ValueError as error:
            raise InvalidRequest(f"states: {error}") from None
        listing = fetch_cluster_jobs(
            self.endpoint,
            is_all=include_ended or bool(states),
            timeout_seconds=_LISTING_SECONDS,
            may_be_standalone=True,
            wanted=wanted,
        )
        return cast("JobListing", listing)  # the released type has fewer keys

    @translated()
    def events(self, *, after: int = 0) -> "list[ClusterEvent]":
        """Return the recent events that the agent saw, oldest first; `after` is an event's ID."""
        events = fetch(self.endpoint, CLUSTER_EVENTS, query={"after": f"{after:d}"})["events"]
        return [event | {"code": event_code(event)} for event in events]

    @property
    def _socket(self) -> AgentEndpoint | None:
        """The endpoint if it reaches the control socket, which can relay to other nodes;
        else None.
        """
        return self.endpoint if self.endpoint.socket_path or self.endpoint.relay else None

    @translated()
    def alerts(self) -> dict[str, Any]:
        """Return the document of ``esnode cluster alerts --json``."""
        from esnode.sdk.alerts import read_alerts

        return read_alerts(self.cluster(), self._socket)

    @translated()
    def capacity(
        self,
        rack: str | None = None,
        *,
        budget_watts: int | None = None,
        peak_watts: int | None = None,
        fallback_watts: int | None = None,
        added_nodes: int | None = None,
        since: datetime | timedelta = _WEEK,
        until: datetime | timedelta | None = None,
    ) -> "RackCapacity":
        """Return the document of ``esnode power capacity --json``. A `timedelta` is an age."""
        from cluster.power.ledger.commands import SLOTS_MAX
        from cluster.power.units import WATTS_MAX
        from esnode.sdk.forecast.capacity import read_capacity

        for name, value, lowest, highest in (
            ("budget_watts", budget_watts, 1, WATTS_MAX),
            ("peak_watts", peak_watts, 1, WATTS_MAX),
            ("fallback_watts", fallback_watts, 1, WATTS_MAX),
            ("added_nodes", added_nodes, 0, SLOTS_MAX),
        ):
            if value is not None and not (type(value) is int and lowest <= value <= highest):
                raise InvalidRequest(f"{name} must be an integer from {lowest} to {highest:,}")
        return read_capacity(
            self.endpoint,
            self._socket,
            rack,
            budget_watts=budget_watts,
            peak_watts=peak_watts,
            added=added_nodes,
            period_ms=_period_ms(since, until),
            fallback_watts=fallback_watts,
        )

    @translated()
    def report(
        self,
        *,
        since: datetime | timedelta = _WEEK,
        until: datetime | timedelta | None = None,
        by: str = "job",
        job: str = "",
    ) -> dict[str, Any]:
        """Return the document of ``esnode report --json``. A `timedelta` is an age.

        Both ends are rounded down to the hour, but a period that reaches the present includes the
        running hour. `by` is ``job``, ``user``, ``account``, ``node``, ``rack`` or ``day``.
        """
        from esnode.sdk.forecast.predictions import predict_observed_racks

        now_ms = int(1000 * unix_seconds())
        period = _period_ms(since, until)
        since_ms, until_ms = period
        query = {"since": since_ms / 1000, "until": until_ms / 1000, "by": by, "job": job}
        # The agent decides when the present is, because its clock may differ.
        if until_ms >= now_ms:
            del query["until"]
        path = f"/v1/report?{urlencode(query, errors='replace')}"
        report = request_document(
            self.endpoint, path, schema="esnode.report/", timeout_seconds=_REPORT_SECONDS
        )
        if not job:
            report["predictions"] = predict_observed_racks(self.endpoint, self._socket, period)
        return report

    @translated()
    def wait_for_limit(
        self, limit_id: str, *, timeout_seconds: float, on_progress: OnProgress | None = None
    ) -> "LimitDocument":
        """Wait until a temporary limit has started and every one of its racks is within it.

        Raises:
            TimedOut: it is not met yet; the error has a line for each such rack.
            Rejected: it has ended or was cancelled.
        """
        from esnode.sdk.curtailment.limit_status import wait_for_limit

        check_seconds("timeout_seconds", timeout_seconds)
        return wait_for_limit(self.endpoint, limit_id, timeout_seconds, on_progress)


def _period_ms(since: datetime | timedelta, until: datetime | timedelta | None) -> tuple[int, int]:
    now = unix_seconds()

    def milliseconds(time: object) -> int:
        if isinstance(time, timedelta):
            return int(1000 * (now - time.total_seconds()))
        if isinstance(time, datetime) and time.tzinfo:
            return int(1000 * time.timestamp())
        raise InvalidRequest("since and until must each be a timedelta, or a datetime with a zone")

    start = max(0, milliseconds(since))
    end = min(int(1000 * now), milliseconds(until or timedelta()))
    if start >= end:
        raise InvalidRequest("since must be in the past, and before until")
    return start, end
