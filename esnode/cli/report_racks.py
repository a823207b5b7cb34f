"""The parts of `esnode report` that come from the nodes' demand records.

A node's *demand record* is its stored history of draw, demand and budget.
"""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING

import click

from esnode.base.inputs.errors import shortened_list
from esnode.base.text import watts_text
from esnode.cli.power.rack_reader import relay_endpoint
from esnode.cli.shared.options import note
from esnode.cli.shared.since import parse_since
from esnode.cli.shared.text import progress_line
from esnode.client import AgentEndpoint, AgentRefused, AgentUnreachable
from esnode.client.routes import fetch
from esnode.insights.accounting.report import RackPrediction, Report
from esnode.model.documents.cluster import ClusterStatus
from esnode.model.documents.history import HistoryDocument
from esnode.model.documents.power import DomainStatus
from esnode.model.documents.report import UsageReport
from esnode.model.power_states import VACANT_SLOTS
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.model.routes.node import DEMAND
from esnode.power.budgets.inventory import InventoryNode, read_machines
from esnode.power.forecast import record
from esnode.power.forecast.timeline import RackTimeline, rack_timeline
from esnode.sdk.base.node_reader import NodeReader
from esnode.sdk.base.text import budget_text
from esnode.sdk.forecast.capacity import read_domain
from esnode.sdk.forecast.predictions import predict_observed_racks
from esnode.sdk.forecast.present_work import WORK_SECONDS_MIN
from esnode.views.text.power.gain import effect_sentences, estimated_demand_warning
from esnode.views.text.usage import oldest_record

if TYPE_CHECKING:
    from esnode.model.routes.route import Query
    from esnode.views.text.html_page import Page

_CHARTS_MAX = 12
"""The most racks that get a chart."""
_POINTS_COUNT = 400
"""The number of points that a chart asks each node for."""
_STEP_MS_MIN = 10_000
"""Two samples of the record, so that jitter leaves no gap."""
_TIMEOUT_SECONDS = 60.0
_THREADS = 8


class ReportRacks:
    """The racks of a report's cluster, in the report's period."""

    def __init__(self, ctx: click.Context, endpoint: AgentEndpoint, report: UsageReport) -> None:
        self._ctx = ctx
        self._endpoint = endpoint
        # The time of the oldest usage record on any node, as ISO 8601 text.
        oldest = oldest_record(report)
        self._since_ms = int(1000 * parse_since(report["since"]))
        self._until_ms = int(1000 * parse_since(report["until"]))
        self._oldest_ms = int(1000 * parse_since(oldest or report["since"]))

    @cached_property
    def _cluster(self) -> ClusterStatus | None:
        try:
            return fetch(self._endpoint, CLUSTER_STATUS)
        except AgentRefused, AgentUnreachable:  # not in a cluster
            return None

    def _domain(self, cluster: ClusterStatus, rack: str) -> DomainStatus | None:
        try:
            is_own = rack == cluster["asked"]["rack"]
            domain, _ = read_domain(self._endpoint, rack, is_own=is_own)
        except (AgentRefused, AgentUnreachable) as error:
            note(f"note: the budget of rack {rack} cannot be read: {error}")
            return None
        return domain

    def predictions(self) -> list[RackPrediction]:
        """Predict each rack that has a budget and a node in shadow mode."""
        with progress_line() as show:
            return predict_observed_racks(
                self._endpoint,
                relay_endpoint(self._ctx),
                (self._since_ms, self._until_ms),
                lambda line: note(f"note: {line}"),
                show,
            )

    def add_charts(self, page: Page) -> None:
        """Chart the recorded draw of each rack that has a budget."""
        from esnode.views.text import html_page as html

        if (cluster := self._cluster) is None:
            return
        racks = [
            rack["id"]
            for rack in cluster["racks"]
            if rack["power"]["budget_watts"]["value"] is not None
        ]
        for rack in racks[:_CHARTS_MAX]:
            if (domain := self._domain(cluster, rack)) is None:
                continue
            timeline, notes = self._read_timeline(cluster, domain)
            series = {
                "Draw": (html.BLUE, timeline.draw),
                "Draw of only some nodes": (html.PALE_BLUE, timeline.partial_draw),
                "Budget or limit": (html.RED, timeline.budget),
                "Budget in shadow mode, not enforced": (html.GREY, timeline.observed_budget),
            }
            series_with_data = {
                name: (colour, points)
                for name, (colour, points) in series.items()
                if any(watts for _, watts in points)
            }
            chart = html.power_chart(series_with_data)
            text = html.paragraphs(notes if chart else ["No draw is recorded in this period."])
            page.add(f"Draw of rack {rack} against its budget", chart, text)
        if left_out := racks[_CHARTS_MAX:]:
            page.add("Other racks", html.paragraphs([f"Not charted: {shortened_list(left_out)}."]))

    def _read_timeline(
        self, cluster: ClusterStatus, domain: DomainStatus
    ) -> tuple[RackTimeline, list[str]]:
        """Add up the records of a domain's nodes. Return the timeline and the notes on it."""
        slots = [slot for slot in domain["slots"] if slot["state"] not in VACANT_SLOTS]
        node_ids = {slot["node_id"] for slot in slots if slot["node_id"]}
        nodes = [node for node in read_machines(cluster) if node.node_id.hex() in node_ids]
        static_watts = sum(slot["floor_watts"] for slot in slots if not slot["node_id"])
        from_ms = min(max(self._since_ms, self._oldest_ms), self._until_ms)
        with ThreadPoolExecutor(_THREADS) as pool:
            read = partial(self._read_record, relay_endpoint(self._ctx), from_ms)
            records = list(pool.map(read, nodes))
        timeline = rack_timeline(list(filter(None, records)), len(node_ids), static_watts)
        notes = [f"Each point is a mean over {timeline.step_ms / 1000:,.0f} s; a gap is unknown."]
        if static_watts:
            notes.append(f"Static loads count at their maximum of {watts_text(static_watts)}.")
        if timeline.is_estimated:
            notes.append("The draw of nodes without a power meter is estimated.")
        unread = [node.name for node, result in zip(nodes, records, strict=True) if not result]
        if unread:
            notes.append(f"The record of {shortened_list(unread)} could not be read.")
        return timeline, notes

    def _read_record(
        self, socket: AgentEndpoint | None, from_ms: int, node: InventoryNode
    ) -> HistoryDocument | None:
        # Each of these is the name of one series in the record.
        names = record.NODE_DRAW, record.NODE_ESTIMATE, record.BUDGET, record.OBSERVING
        query: Query = {
            "metric": ",".join(names),
            "from": from_ms,
            "to": self._until_ms,
            "points": _POINTS_COUNT,
            "step": _STEP_MS_MIN,
        }
        with suppress(AgentRefused, AgentUnreachable):
            get = NodeReader(self._endpoint, socket, node)
            return get(DEMAND, query=query, timeout_seconds=_TIMEOUT_SECONDS)
        return None


def prediction_lines(report: Report) -> Iterator[str]:
    """Describe the report's predictions."""
    for prediction in report.get("predictions", ()):
        head = f"PREDICTED for rack {prediction['rack']}, which is in shadow mode:"
        if prediction["gain_points"] is None:
            yield f"{head} unknown until {WORK_SECONDS_MIN} s of GPU work are recorded."
            continue
        head += (
            f" under {budget_text(prediction['budget_watts'], prediction['peak_watts'])}, work "
            "would have run"
        )
        yield from effect_sentences(head, prediction)
        yield (
            f"This replays the demand from {prediction['recorded_since']} to "
            f"{prediction['recorded_until']}."
        )
        yield "It misses bursts of under a second, as in LLM serving; such work would slow more."
        yield from prediction.get("warnings", ())
        if names := prediction["assumed_nodes"]:
            yield f"Average demand is assumed for {shortened_list(names)}: no record was read."
        if names := prediction["estimated_nodes"]:
            yield estimated_demand_warning(shortened_list(names))
