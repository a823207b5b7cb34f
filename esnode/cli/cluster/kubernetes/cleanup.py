"""`esnode cluster kubernetes cleanup`, which `helm uninstall` runs after deleting the agents."""

import os
from collections.abc import Collection

import click
import trio

from cluster.base.structs import replace
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, config_or_exit, fail
from esnode.cli.shared.remote import require_local_option
from esnode.cli.shared.text import echo
from esnode.control.schedulers.kubernetes.api import ApiError, NodeApi
from esnode.control.schedulers.kubernetes.backend import CONDITION, PAGE_SIZE
from esnode.control.schedulers.kubernetes.client import KubernetesClient, Object
from esnode.control.schedulers.kubernetes.invites import MEMBER_LABEL
from esnode.control.schedulers.kubernetes.objects import (
    DRAIN_TAINT,
    HEADROOM,
    MIGRATION_TAINT,
    taints_of,
)
from esnode.control.schedulers.kubernetes.settings import KubernetesSettings, kubernetes_settings

_LABELS = (HEADROOM, MEMBER_LABEL)
_NOT_FOUND = 404


@click.command()
@click.pass_context
def cleanup(ctx: click.Context) -> None:
    """Remove esnode's taints, labels and condition from all nodes.

    Stop the agents first, or they add them again. Power limits stay in force until a reboot.

    \b
    esnode cluster kubernetes cleanup
    """
    require_local_option(ctx, "uses the settings of its pod")
    config = config_or_exit(ctx).config
    settings = kubernetes_settings(config, os.environ)
    if settings is None:
        fail("not in a Kubernetes pod; set kubernetes_api_url", code=EXIT_USAGE)
    keys = {DRAIN_TAINT, MIGRATION_TAINT, HEADROOM, config.kubernetes_gate_taint or ""}
    try:
        trio.run(_clean_all, settings, keys)
    except ApiError as error:
        fail(f"some nodes keep their taints: {error}", code=EXIT_DEGRADED)


async def _clean_all(settings: KubernetesSettings, keys: Collection[str]) -> None:
    lister = NodeApi(KubernetesClient(settings))
    params = {"limit": str(PAGE_SIZE)}
    while True:
        page = await lister.request("GET", "/api/v1/nodes", params=params)
        for node in page["items"] or ():
            try:
                await _clean(settings, node, keys)
            except ApiError as error:
                if error.status != _NOT_FOUND:
                    raise
        if not page["metadata"].get("continue"):
            return
        params["continue"] = page["metadata"]["continue"]


async def _clean(settings: KubernetesSettings, node: Object, keys: Collection[str]) -> None:
    api = NodeApi(KubernetesClient(replace(settings, node_name=node["metadata"]["name"])))
    api.node = node
    taints = [key for key in taints_of(node) if key in keys]
    labels = [key for key in _LABELS if key in node["metadata"].get("labels", {})]
    # Each patch removes one taint (None deletes it) and all the labels. Without a taint, one patch
    # is still needed for the labels.
    for key in taints or labels[:1]:  # each patch also removes the labels
        await api.set_taint(key, None, labels=dict.fromkeys(labels))
    if any(condition["type"] == CONDITION for condition in node["status"].get("conditions", ())):
        await api.request(
            "PATCH",
            f"/api/v1/nodes/{api.name}/status",
            json={"status": {"conditions": [{"type": CONDITION, "$patch": "delete"}]}},
            headers={"Content-Type": "application/strategic-merge-patch+json"},
        )
    if taints or labels:
        echo(f"{api.name}: removed {', '.join(dict.fromkeys((*taints, *labels)))}")
