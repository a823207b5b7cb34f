"""Predicts the effect of a budget that nodes only observe, for `power status`."""

import click

from esnode.cli.power.rack_reader import relay_endpoint
from esnode.client import AgentEndpoint, AgentRefused
from esnode.client.routes import fetch
from esnode.model.documents.power import DomainStatus
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.sdk.forecast.predictions import predict_present


def with_prediction(
    ctx: click.Context, endpoint: AgentEndpoint, domain: DomainStatus
) -> DomainStatus:
    """Return a domain as a `PredictedDomainStatus`; unchanged if no node is in shadow mode."""
    if not any(slot.get("is_observing") for slot in domain["slots"]):
        return domain
    try:
        cluster = fetch(endpoint, CLUSTER_STATUS)
    except AgentRefused:  # not in a cluster
        return domain
    return predict_present(endpoint, relay_endpoint(ctx), cluster, domain)
