"""Finds the Kubernetes API server. Kept apart from the client, which is imported only if needed."""

import os
import socket
from collections.abc import Mapping

from cluster.base.structs import dataclass
from esnode.config import Config


@dataclass(frozen=True, slots=True, kw_only=True)
class KubernetesSettings:
    """How to reach the API server, and this node's name there."""

    url: str
    token_path: str
    ca_path: str
    node_name: str


def kubernetes_settings(
    config: Config, environment: Mapping[str, str]
) -> KubernetesSettings | None:
    """Return the configured or in-cluster settings; None if Kubernetes is not used."""
    url = config.kubernetes_api_url
    host = environment.get("KUBERNETES_SERVICE_HOST")
    if url == "auto" and host and os.path.exists(config.kubernetes_token_path):
        port = environment.get("KUBERNETES_SERVICE_PORT", "443")
        url = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
    if url in ("auto", "none"):
        return None
    name = config.kubernetes_node_name or environment.get("NODE_NAME") or socket.gethostname()
    return KubernetesSettings(
        url=url,
        token_path=config.kubernetes_token_path,
        ca_path=config.kubernetes_ca_path,
        node_name=name.lower(),
    )
