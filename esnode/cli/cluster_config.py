"""The part of `esnode config` that concerns a cluster's prices and carbon intensity."""

import os
from collections.abc import Mapping
from pathlib import Path

import click

from esnode.cli.shared.options import control_endpoint, exits_on_error, note
from esnode.cli.shared.text import echo
from esnode.client import AgentRefused, AgentUnreachable, socket_endpoint
from esnode.client.routes import fetch
from esnode.config.cluster_rates import with_cluster_rates
from esnode.config.load import LoadedConfig
from esnode.model.routes.cluster import CLUSTER_STATUS
from esnode.model.routes.node import SETTINGS


@exits_on_error
def change_cluster_rates(
    ctx: click.Context, values: Mapping[str, str | None], operator_dir: str | None
) -> None:
    """Sign the values for every node; None removes a key."""
    from esnode.cli.cluster.admission import operator_session
    from esnode.sdk.base.plan import apply
    from esnode.sdk.cluster.rates import plan_rates

    name = fetch(control_endpoint(ctx, None), CLUSTER_STATUS)["cluster"]["name"]
    session = operator_session(ctx, operator_dir, name, None)
    plan = plan_rates(session, values)
    outcome = apply(session, plan, timeout_seconds=0)
    echo(outcome.records[-1] if outcome.records else f"cluster {name}: nothing to change")
    for warning in plan.warnings:
        note(warning)


def with_agents_rates(loaded: LoadedConfig, folder: Path) -> LoadedConfig:
    """Add the rates that the local agent has from its cluster, or say that they are unknown."""
    try:
        settings = fetch(socket_endpoint(folder / "agent.sock"), SETTINGS)
    except (AgentRefused, AgentUnreachable) as error:
        if os.path.exists(folder / "identity"):
            note(f"prices that the cluster sets are not shown: {error}")
        return loaded
    if "rates" not in settings:  # COMPAT(0.13)
        return loaded
    return with_cluster_rates(loaded, settings["rates"]["cluster"])
