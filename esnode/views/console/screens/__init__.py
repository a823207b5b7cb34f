"""The list of screens. To add one, write a function from `View` to `Page` and name it here."""

from collections.abc import Callable
from typing import NamedTuple

from esnode.views.console.panels import Page
from esnode.views.console.screens import (
    agent,
    aiops,
    alerts,
    cluster,
    cluster_gpus,
    efficiency,
    gpu,
    host,
    jobs,
    machine,
    orchestrator,
    power,
    profiles,
    timeline,
)
from esnode.views.console.store import View


class Screen(NamedTuple):
    """A screen; without a key, it is reached only from a row of another screen."""

    key: str
    title: str
    short_title: str
    build: Callable[[View], Page]
    focus: str = ""
    """The title of the panel that is focused first."""

    @property
    def is_per_node(self) -> bool:
        """Whether the screen can show any node of the cluster."""
        return self.key.isdigit()


SCREENS = {
    "overview": Screen("1", "Overview", "Overview", host.overview),
    "gpu": Screen("2", "GPU & Power", "GPU/Power", gpu.page, "GPUs"),
    "network": Screen("3", "Network & Disk", "Net/Disk", host.network_and_disk, "Interfaces"),
    "efficiency": Screen("4", "Efficiency", "Efficiency", efficiency.page),
    "orchestrator": Screen("5", "Orchestrator", "Orchestr.", orchestrator.page),
    "profiles": Screen("6", "Metrics Profiles", "Profiles", profiles.page),
    "agent": Screen("7", "Agent Status", "Agent", agent.page),
    "aiops": Screen("8", "Slowdowns & Risk", "Slowdowns", aiops.page),
    "cluster": Screen("c", "Racks & Nodes", "Nodes", cluster.page, "Nodes"),
    "power": Screen("p", "Rack Power", "Power", power.page, "Caps"),
    "gpus": Screen("v", "All GPUs", "All GPUs", cluster_gpus.page),
    "jobs": Screen("j", "Jobs & Migrations", "Jobs", jobs.page),
    "timeline": Screen("t", "Timeline", "Timeline", timeline.page),
    "alerts": Screen("a", "Alerts", "Alerts", alerts.page),
    "machine": Screen("n", "Node Overview", "Machine", machine.page),
    "node": Screen("", "Node", "", cluster.node_page),
    "logs": Screen("", "Logs", "", jobs.log_page, "Output"),
}
MENU = tuple(name for name, screen in SCREENS.items() if screen.key)
