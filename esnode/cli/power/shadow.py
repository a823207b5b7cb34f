"""Predicts the effect of a budget that nodes only observe, with the model of `power capacity`."""

from typing import Any

import click

from esnode.cli.power.rack_reader import relay_endpoint
from esnode.client import AgentEndpoint, AgentRefused, request_document
from esnode.sdk._predictions import predict_present


def add_predicted_caps(ctx: click.Context, endpoint: AgentEndpoint, domain: dict[str, Any]) -> None:
    """Add the caps and the slowdown of the present load to an entry of the power status."""
    try:
        cluster = request_document(endpoint, "/v1/cluster", schema="esnode.cluster_status/")
    except AgentRefused:
        return
    predict_present(endpoint, relay_endpoint(ctx), cluster, domain)
