"""Fetches what agents have derived from their records: incidents, risks and usage."""

from typing import TYPE_CHECKING

from esnode.model.documents.aiops import AiopsResults
from esnode.model.documents.report import UsageReport
from esnode.model.routes.control import REPORT
from esnode.model.routes.node import AIOPS

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

_AIOPS_SECONDS = 30.0
_REPORT_SECONDS = 340.0
"""The agent asks every node, and takes up to 295 s for 10,000."""


def fetch_results(endpoint: "AgentEndpoint", *, is_cluster: bool = False) -> AiopsResults:
    """Fetch the incidents and risk scores of a node or its cluster."""
    from esnode.client.routes import fetch

    query = {"scope": "cluster" if is_cluster else None}
    return fetch(endpoint, AIOPS, query=query, timeout_seconds=_AIOPS_SECONDS)


def fetch_report(endpoint: "AgentEndpoint", **query: str | float) -> UsageReport:
    """Fetch the report of all nodes."""
    from esnode.client.routes import fetch

    return fetch(endpoint, REPORT, query=query, timeout_seconds=_REPORT_SECONDS)
