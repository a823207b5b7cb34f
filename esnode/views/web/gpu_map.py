"""The map of all GPUs. In a large cluster, a cell stands for a node or a rack.

Each cell is coloured by the *measure* that the reader has chosen: ``draw``, ``heat`` or ``use``.
Its `shade` is a class of the style sheet, from ``s0`` (lowest) to ``s4``. The size of the page's
markup decides how many cells fit.
"""

from collections.abc import Sequence
from typing import NamedTuple

from cluster.base.members import DEPARTED_STATES, RESPONDING_STATES, MemberState
from esnode.base.text import UNKNOWN, duration, number, percent, size
from esnode.model.documents.cluster import MemberStatus, RackStatus
from esnode.model.documents.gpus import GpuRow
from esnode.model.domain_draw import used_ratio
from esnode.model.job_states import FAILED_GPU_STATES, GpuAvailability, GpuUse
from esnode.model.routes.jobs import CLUSTER_GPUS
from esnode.views.text.cluster_text import find, long_watts
from esnode.views.text.free_gpus import drain_text, hot_gpus, ignored_text, state_word
from esnode.views.text.tables.columns import Row
from esnode.views.web.address import link
from esnode.views.web.scene import Scene

_SHADES = 5
_COOL_CELSIUS = 40.0
_HOT_CELSIUS = 90.0
_CELLS_BYTES_MAX = 180_000
_CELL_BYTES = 75
"""The markup of a cell, without the two copies of its name."""
_MARKS: dict[str, str] = {
    GpuAvailability.FREE: "free",
    GpuAvailability.CLOSED: "closed",
    GpuUse.CAPPED: "capped",
    **dict.fromkeys(FAILED_GPU_STATES, "fault"),
}


class Cell(NamedTuple):
    """One GPU, node or rack. Its text repeats what its colour shows."""

    text: str
    shade: str
    href: str
    title: str
    mark: str = ""
    """``free``, ``closed``, ``capped``, ``unused``, ``hot`` or ``fault``."""


class Group(NamedTuple):
    """The cells of one node or rack."""

    name: str
    href: str
    cells: list[Cell]
    note: str = ""
    """Why there are no cells."""


class GpuMap(NamedTuple):
    """The map and its legend."""

    unit: str
    """What a cell stands for: ``GPU``, ``node`` or ``rack``."""
    groups: list[Group]
    meaning: str
    omitted_count: int = 0


def gpu_map(scene: Scene, rack: str = "") -> GpuMap:
    """Map the cluster or one rack, as finely as its documents allow.

    A cell is a GPU if the GPUs were listed. Otherwise it is a node if all nodes are known and fit,
    and failing that a rack.
    """
    measure = scene.address.measure
    cluster = scene.cluster
    nodes = [
        node
        for node in (cluster["nodes"] if cluster else ())
        if rack in ("", node["rack"]) and node["state"] not in DEPARTED_STATES
    ]
    if cluster is None or "gpus" in scene.answers:
        meaning = {"draw": "Power draw", "heat": "Temperature", "use": "Utilization"}
        return GpuMap("GPU", _gpu_groups(scene, nodes), meaning[measure])

    if "summarized_racks" not in cluster and len(nodes) <= _cells_max(nodes, "name"):
        groups: dict[str, list[Cell]] = {}
        for node in nodes:
            groups.setdefault(node["rack"], []).append(_node_cell(node, measure))
        meaning = {
            "draw": "GPU draw in percent of the highest limits",
            "heat": "Hottest GPU in °C",
            "use": "Mean GPU utilization in percent",
        }
        by_rack = [Group(name, link(rack=name), cells) for name, cells in groups.items()]
        return GpuMap("node", by_rack, meaning[measure])

    racks = cluster["racks"][: _cells_max(cluster["racks"], "id")]
    meaning = {
        "draw": "Draw in percent of the budget, or of a lower limit",
        "heat": "Hottest GPU in °C",
        "use": "Busy GPUs in percent",
    }
    everything = Group("", "", [_rack_cell(row, measure) for row in racks])
    return GpuMap("rack", [everything], meaning[measure], len(cluster["racks"]) - len(racks))


def _cells_max(rows: Sequence[Row], name_key: str) -> int:
    longest = max((len(row[name_key]) for row in rows), default=0)
    return _CELLS_BYTES_MAX // (_CELL_BYTES + 2 * longest)


def _gpu_groups(scene: Scene, nodes: Sequence[MemberStatus]) -> list[Group]:
    """Return one group of GPU cells per node. A node without cells gets a note that says why."""
    by_node: dict[str, list[GpuRow]] = {node["name"]: [] for node in nodes}
    for gpu in scene.gpus:
        if gpu["node_name"] in by_node or scene.cluster is None:
            by_node.setdefault(gpu["node_name"], []).append(gpu)
    # One scale for all, so that equal watts have equal colours.
    scale = max(
        (max(gpu["power_watts"] or 0.0, gpu["cap_watts"] or 0.0) for gpu in scene.gpus), default=0.0
    )
    listing = scene.document_of("gpus", CLUSTER_GPUS)
    members = {node["name"]: node for node in nodes}
    groups = []
    for name, gpus in by_node.items():
        note = "no GPUs"
        if listing is None or name in listing["unreachable"]:
            state = members[name]["state"] if name in members else "unknown"
            note = "GPUs unknown" if state in RESPONDING_STATES else state
        elif name in listing.get("unidentified", {}):
            note = "no GPU answers"
        hot = hot_gpus(members.get(name), gpus)
        cells = [_gpu_cell(gpu, scene.address.measure, scale, gpu["uuid"] in hot) for gpu in gpus]
        groups.append(Group(name, link(node=name), cells, "" if cells else note))
    return groups


def _gpu_cell(gpu: GpuRow, measure: str, scale_watts: float, is_hot: bool) -> Cell:
    watts = gpu["power_watts"]
    celsius = gpu["temperature_celsius"]
    use = gpu["utilization_ratio"]
    text, shade = _reading(measure, _ratio(watts, scale_watts), celsius, use)
    if text != UNKNOWN or (measure == "draw" and watts is not None):
        text = {"draw": number(watts, " W"), "heat": f"{text}°C", "use": f"{text}%"}[measure]
    facts = [
        f"{gpu['node_name']} GPU {number(gpu['index'])}: {state_word(gpu)}",
        f"{long_watts(watts)} of {long_watts(gpu['cap_watts'])}",
        number(celsius, "°C"),
        f"{UNKNOWN if use is None else percent(use)}% used",
        f"{size(gpu['memory_used_bytes'])} of memory",
        *gpu["jobs"],
        *gpu.get("users", ()),
    ]
    mark = _MARKS.get(state_word(gpu), "")
    if drain := drain_text(gpu):
        facts.append(drain)
    if ignored := ignored_text(gpu):
        mark = "fault"
        facts.append(ignored)
    if is_hot and mark != "fault":
        mark = "hot"
        facts.append("overheating")
    if gpu.get("unused_seconds") and mark not in ("fault", "hot"):
        mark = "unused"
        facts.append(f"unused for {duration(gpu['unused_seconds'])}")
    return Cell(text, shade, link(node=gpu["node_name"]), ", ".join(facts), mark)


def _node_cell(node: MemberStatus, measure: str) -> Cell:
    def value(name: str) -> float | None:
        # A silent node's last readings would look current.
        return find(node, "gpus", name, "value") if node["state"] in RESPONDING_STATES else None

    draw = _ratio(value("draw_watts"), value("limit_watts"))
    text, shade = _reading(
        measure, draw, value("temperature_max_celsius"), value("utilization_ratio")
    )
    is_faulty = (
        node["state"] == MemberState.FAILED or node["gpus"]["healthy"] != node["gpus"]["total"]
    )
    mark = "fault" if is_faulty else "hot" if hot_gpus(node) else ""
    return Cell(text, shade, link(node=node["name"]), node["name"], mark)


def _rack_cell(rack: RackStatus, measure: str) -> Cell:
    # A partial sum would look like a lighter load.
    draw = used_ratio(rack["verdict"]) if rack["verdict"]["is_draw_complete"] else None
    use = _ratio(rack["gpus"]["busy"], rack["gpus"]["total"])
    celsius = find(rack, "temperature_max_celsius", "value")
    if rack["state"] == "dark":  # its last readings would look current
        text, shade = _reading(measure, None, None, None)
    else:
        text, shade = _reading(measure, draw, celsius, use)
    mark = "" if rack["state"] == "ok" else "fault"
    return Cell(text, shade, link(rack=rack["id"]), rack["id"], mark)


def _reading(
    measure: str, draw_ratio: float | None, celsius: float | None, use_ratio: float | None
) -> tuple[str, str]:
    """Return a cell's text and shade."""
    if measure == "heat":
        text = number(celsius)
        ratio = None
        if celsius is not None:
            ratio = (celsius - _COOL_CELSIUS) / (_HOT_CELSIUS - _COOL_CELSIUS)
    else:
        ratio = draw_ratio if measure == "draw" else use_ratio
        text = UNKNOWN if ratio is None else percent(ratio)
    if ratio is None:
        return text, "none"
    return text, f"s{min(_SHADES - 1, max(0, int(ratio * _SHADES)))}"


def _ratio(part: float | None, whole: float | None) -> float | None:
    return part / whole if part is not None and whole else None
