"""`esnode cluster auto-join`: a repeatable join for a pod's init container."""

import os
from pathlib import Path
from urllib.parse import quote

import click

from esnode.cli.cluster.enrolment import default_node_name, save_stopped_node
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, config_or_exit, fail
from esnode.cli.shared.options import exits_on_error, identity_folder, locked_state_folder
from esnode.cli.shared.text import echo
from esnode.inputs.errors import BadDocument
from esnode.inputs.files import read_file
from esnode.inputs.names import fold_name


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
    changes if this node already has an identity, or if the directory is empty.

    \b
    esnode cluster auto-join --invites /etc/esnode-invites
    """
    from cluster.base.errors import PeerFault
    from cluster.identity.enrolment import open_invite
    from cluster.identity.tokens import TOKEN_CHARACTERS_MAX, parse_token
    from cluster.node.lifecycle import is_node

    # Checked first, so that a member can restore its cap without the API server.
    if is_node(identity_folder(ctx)):
        echo("This node already has an identity.")
        return
    files = {fold_name(path.name): path for path in invites.glob("[!.]*")}
    if not files:
        echo(f"No invites in {invites}; the agent will serve only telemetry.")
        return
    node, rack = _node_and_rack(ctx, rack_label)
    path = files.get(f"node.{node}") or files.get(f"rack.{rack}")
    if path is None:
        fail(f"no invite for rack {rack}; add rack.{rack} to the invite Secret", code=EXIT_USAGE)
    name = default_node_name(node)
    try:
        token = parse_token(read_file(str(path), 2 * TOKEN_CHARACTERS_MAX).strip())
        racks = open_invite(token).rights.racks
        if rack not in racks:
            fail(
                f"{path} is an invite to rack {', '.join(racks)}, but {node} is labelled {rack}; "
                "correct the label or the invite",
                code=EXIT_USAGE,
            )
        with locked_state_folder(ctx):
            save_stopped_node(identity_folder(ctx), token, name)
    except (BadDocument, PeerFault) as error:
        fail(f"{path}: {error}", code=EXIT_USAGE)
    echo(f"Node {node} will join rack {rack} when its agent starts.")


def _node_and_rack(ctx: click.Context, label: str) -> tuple[str, str]:
    import trio

    from esnode.kubernetes.client import KubernetesClient, KubernetesError
    from esnode.kubernetes.settings import kubernetes_settings

    settings = kubernetes_settings(config_or_exit(ctx).config, os.environ)
    if settings is None:
        fail("not in a Kubernetes pod; use `esnode cluster join` instead", code=EXIT_USAGE)
    name = settings.node_name
    path = f"/api/v1/nodes/{quote(name, safe='')}"
    try:
        node = trio.run(KubernetesClient(settings).request, "GET", path)
    except KubernetesError as error:
        fail(f"cannot read the labels of node {name}: {error}", code=EXIT_DEGRADED)
    rack = node.get("metadata", {}).get("labels", {}).get(label)
    if not rack:
        fail(f"{name} has no rack; run `kubectl label node {name} {label}=RACK`", code=EXIT_USAGE)
    return name, fold_name(rack)
