"""Builds the controllers that join a Kubernetes node to its cluster and publish its power gate.

The *power gate* is closed while the node must not take work, because it has no power cap in force
yet.
"""

from collections.abc import Mapping
from pathlib import Path

from esnode.agent.controller import Controller
from esnode.config import Config, ConfigError
from esnode.control.schedulers.kubernetes.settings import kubernetes_settings
from esnode.federation.service import ClusterService
from esnode.power.node.controller import PowerController


def make_kubernetes_controllers(
    config: Config,
    environment: Mapping[str, str],
    state_folder: Path,
    cluster: ClusterService,
    power: PowerController,
) -> dict[str, Controller]:
    """Return the enabled controllers by name."""
    if not (config.kubernetes_invites_path or config.kubernetes_gate_taint):
        return {}
    from esnode.control.schedulers.kubernetes.api import NodeApi
    from esnode.control.schedulers.kubernetes.client import KubernetesClient
    from esnode.control.schedulers.kubernetes.gate_taint import GateTaint
    from esnode.control.schedulers.kubernetes.joiner import Joiner

    settings = kubernetes_settings(config, environment)
    if settings is None:
        name = "invites_path" if config.kubernetes_invites_path else "gate_taint"
        raise ConfigError(
            [f"kubernetes_{name}: needs kubernetes_api_url, or a pod with a service account"]
        )
    client = KubernetesClient(settings)
    controllers = {}
    if config.kubernetes_invites_path:
        joiner = Joiner(config, client, cluster, state_folder)
        controllers["join"] = Controller(
            run=joiner.run, conditions=joiner.conditions, problem=joiner.problem, is_advisory=True
        )
    if config.kubernetes_gate_taint:
        taint = GateTaint(NodeApi(client), config.kubernetes_gate_taint, power, cluster)
        controllers["gate-taint"] = Controller(run=taint.run, is_advisory=True)
    return controllers
