"""`esnode cluster auto-join`: a repeatable join for a pod's init container."""

import os
from pathlib import Path
from typing import Any
from urllib.parse import quote

import click

from esnode.cli.cluster.enrolment import default_node_name
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, config_or_exit, fail
from esnode.cli.shared.options import (
    exits_on_error,
    identity_folder,
    locked_identity_folder,
    now_unix_seconds,
)
from esnode.cli.shared.remote import require_local_option
from esnode.cli.shared.text import echo
from esnode.sdk.cluster.enrolment import has_identity, invited_rack, save_stopped_node


@click.command("auto-join")
@click.option(
    "--invites",
    required=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Directory with one token per file, such as a mounted Secret.",
)
@click.option(
    "--rack-label", default="esnode/rack", show_default=True, help="Node label with the rack."
)
@click.pass_context
@exits_on_error
def auto_join(ctx: click.Context, invites: Path, rack_label: str) -> None:
    """Join the rack named by a Kubernetes node label.

    Run it before the agent starts. The invite is the file node.NODE, or else rack.RACK. Nothing
    changes if this node already has an identity, or if the directory is empty. An agent with
    kubernetes_invites_path joins by itself, and caps the node while it cannot.

    \b
    esnode cluster auto-join --invites /etc/esnode-invites
    """
    from esnode.control.schedulers.kubernetes.invites import secret_files, select_invite

    require_local_option(ctx, "writes the node's files")
    # Checked first, so that a member can restore its cap without the API server.
    if has_identity(identity_folder(ctx)):
        echo("This node already has an identity.")
        return
    if not secret_files(invites):
        echo(f"No invites in {invites}; the agent will serve only telemetry.")
        return
    node = _read_node(ctx)
    name = default_node_name(node["metadata"]["name"])
    token = select_invite(
        invites, node, rack_label, may_found=True, now_unix_seconds=now_unix_seconds()
    )
    with locked_identity_folder(ctx) as folder:
        save_stopped_node(folder, token, name)
    echo(f"Node {name} will join rack {invited_rack(token)} when its agent starts.")


def _read_node(ctx: click.Context) -> dict[str, Any]:
    import trio

    from esnode.control.schedulers.kubernetes.client import KubernetesClient, KubernetesError
    from esnode.control.schedulers.kubernetes.settings import kubernetes_settings

    settings = kubernetes_settings(config_or_exit(ctx).config, os.environ)
    if settings is None:
        fail("not in a Kubernetes pod; use `esnode cluster join` instead", code=EXIT_USAGE)
    name = settings.node_name
    path = f"/api/v1/nodes/{quote(name, safe='')}"
    try:
        return trio.run(KubernetesClient(settings).request, "GET", path)
    except KubernetesError as error:
        fail(f"cannot read the labels of node {name}: {error}", code=EXIT_DEGRADED)
