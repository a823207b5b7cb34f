"""The All GPUs screen."""

from collections import Counter

from cluster.base.structs import replace
from esnode.model.documents.gpus import GpuRow
from esnode.model.job_states import GPU_STATES_IN_USE
from esnode.views.console.graphics import Graphic, bar
from esnode.views.console.intents import Route, RowKey
from esnode.views.console.panels import Page
from esnode.views.console.screens import charts, heat
from esnode.views.console.screens.cluster import open_node
from esnode.views.console.screens.common import cap_ignorers, few
from esnode.views.console.screens.gpu import drain_keys
from esnode.views.console.store import CLUSTER, CLUSTER_GPUS, Unavailable, View
from esnode.views.console.table import Table
from esnode.views.console.theme import GREEN, RED, level_of
from esnode.views.text.free_gpus import state_word
from esnode.views.text.gpus import CLUSTER_GPU_COLUMNS, missing_gpus

_COLUMNS = [
    replace(column, keeps=6) if column.name == "STATE" else column for column in CLUSTER_GPU_COLUMNS
]


def _locate(gpu: GpuRow) -> tuple[str, object, str]:
    return gpu["node_name"], gpu["uuid"] if gpu["index"] is None else gpu["index"], gpu["uuid"]


_DRAIN_KEYS = drain_keys(_locate)


def page(view: View) -> Page:
    """The GPUs of all nodes, with their jobs."""
    document = view.read_slowly(CLUSTER_GPUS)
    if not document:
        raise Unavailable(view.why_missing(CLUSTER_GPUS))
    gpus = document["gpus"]
    scale = max((gpu["cap_watts"] or gpu["power_watts"] or 0 for gpu in gpus), default=0)
    # Reversed, so that the worst alert of a GPU is entered last and stays.
    alerts = [alert for alert in view.store.alerts[::-1] if alert["severity"] != "info"]
    levels = {alert["subject"]: alert["severity"] for alert in alerts}
    offenders = cap_ignorers(view.store)

    def level(gpu: GpuRow) -> str:
        is_hot = heat.is_hot(gpu.get("thermal_level"))
        if is_hot or gpu["node_name"] in offenders or level_of(gpu["state"]) == "critical":
            return "critical"
        return levels.get(gpu["uuid"], "ok" if gpu["state"] in GPU_STATES_IN_USE else "info")

    def draw(gpu: GpuRow) -> Graphic:
        style = RED if gpu["node_name"] in offenders else GREEN
        return bar(gpu["power_watts"], gpu["cap_watts"], scale, style)

    def open_gpu(gpu: GpuRow) -> Route | None:
        nodes = cluster["nodes"] if (cluster := view.read_slowly(CLUSTER)) else []
        return next((open_node(node) for node in nodes if node["name"] == gpu["node_name"]), None)

    states = Counter(map(state_word, gpus))
    table = Table(
        "GPUs",
        _COLUMNS,
        gpus,
        caption=", ".join(f"{count} {state}" for state, count in states.most_common()),
        empty="No GPUs detected.",
        notes=few(list(missing_gpus(document))),
        identity="uuid",
        level=level,
        graphics={"■ DRAW □ CAP": draw},
        keys=[RowKey("enter", "Open node", open_gpu), *_DRAIN_KEYS],
    )
    return [[table], charts.rack_charts(view)]
