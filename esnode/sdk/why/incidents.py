"""Reads the incidents that affect a job or a GPU."""

from esnode.client import AgentEndpoint, AgentRefused
from esnode.jobs.model.references import refers_to
from esnode.model.documents.aiops import NodeIncident
from esnode.sdk.insights import fetch_results


def read_incidents(endpoint: AgentEndpoint, names: tuple[str, ...]) -> list[NodeIncident]:
    """Return a node's incidents that affect one of the named jobs or GPUs."""
    try:
        incidents = fetch_results(endpoint)["rca_events"]
    except AgentRefused:  # AIOps is off
        return []
    return [
        incident
        for incident in incidents
        if any(refers_to(name, incident["jobs"]) for name in names)
        or any(uuid.startswith(names) for uuid in incident["gpus"])
    ]


def without_superseded(incidents: list[NodeIncident]) -> list[NodeIncident]:
    """Sort oldest first, and end an ongoing incident where a newer one has the same cause.

    The previous node of a migrated job may report both as ongoing.
    """
    ordered = sorted(
        (incident.copy() for incident in incidents), key=lambda incident: incident["timestamp_ms"]
    )
    newer: dict[tuple[str, ...], int] = {}
    for incident in reversed(ordered):
        if incident["ended_ms"] is None:
            key = (incident["root_cause"], *(incident["jobs"] or incident["gpus"]))
            incident["ended_ms"] = newer.get(key)
            newer[key] = incident["timestamp_ms"]
    return ordered
