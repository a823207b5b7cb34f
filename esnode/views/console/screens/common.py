"""Values that several screens show."""

from typing import cast

from rich.segment import Segment

from cluster.status.conditions import KIND_TRAITS
from esnode.base.text import UNKNOWN, number, size
from esnode.model.documents.cluster import MemberStatus, Quantity, RackStatus
from esnode.model.documents.status import NodeStatus
from esnode.views.console.graphics import Graphic, gauge
from esnode.views.console.store import Store
from esnode.views.console.theme import MUTED, Line, level_of, marked, span
from esnode.views.text.cluster_text import cell_text, figure, find
from esnode.views.text.gpu_names import named_gpus
from esnode.views.text.tables.columns import Row

Notes = list[tuple[str, str]]
"""The messages below a table, as (text, level) pairs."""
_NOTES_MAX = 3
_OVERLOAD_CODES = ("rack-over-budget", "power-limit-unmet", "power-budget-exceeded")


def watts_of(row: Row, name: str) -> float | None:
    """Return a power figure of a node, a rack or the cluster."""
    watts: float | None = find(row, "power", f"{name}_watts", "value")
    return watts


def draw_of(row: Row) -> Quantity:
    """Return the draw of a node, or the total draw of a rack or the cluster."""
    if "nodes" in row:
        return cast("RackStatus", row)["power"]["total_draw_watts"]
    return cast("MemberStatus", row)["power"]["draw_watts"]


def overloaded_racks(store: Store) -> set[str | None]:
    """Return the racks that exceed their budget or a temporary limit."""
    return {alert["rack"] for alert in store.alerts if alert["code"] in _OVERLOAD_CODES}


def alert_levels(store: Store) -> dict[str | None, str]:
    """Return the severity of each node's worst alert, if that needs attention."""
    # Reversed, so that a node's worst alert is entered last and stays.
    return {
        alert["node"]: alert["severity"]
        for alert in reversed(store.alerts)
        if alert["severity"] != "info"
    }


def cap_ignorers(store: Store) -> set[str | None]:
    """Return the nodes that ignore their caps in an overloaded rack."""
    return {alert["node"] for alert in store.alerts if alert["code"] == "power-cap-ignored"}


def state(name: object) -> Segment:
    """Show a state in its colour."""
    return marked(cell_text(name), level_of(name))


def health(status: NodeStatus) -> Graphic:
    """Show whether disk, network and swap are degraded."""
    line: Line = []
    parts = {
        "disk": status["disk_degraded"],
        "network": status["network_degraded"],
        "swap": status["swap_degraded"],
    }
    for part, is_degraded in parts.items():
        word = {None: UNKNOWN, True: "DEGRADED", False: "OK"}[is_degraded]
        line += [span(f"{part} ", MUTED), state(word), span("  ")]
    return lambda _: line[:-1]


def degradation(status: NodeStatus) -> Segment:
    """Show the degradation score, and the conditions that make the node degraded."""
    conditions = status.get("conditions") or ()
    problems = [condition for condition in conditions if condition["severity"] != "info"]
    kinds = [flag["kind"] for flag in status["degradation_flags"]]
    # Each flag once, in order. The conditions' flags come first.
    flags = dict.fromkeys([*(condition["flag"] for condition in problems), *kinds])
    summaries = (KIND_TRAITS[flag].summary if flag in KIND_TRAITS else flag for flag in flags)
    text = f"{'. '.join(summaries) or 'no flags'} (score {number(status['degradation_score'])})"
    if problems:
        return marked(text, problems[0]["severity"])
    return marked(text, "warning" if flags else "ok")


def usage(status: NodeStatus, name: str) -> Graphic:
    """Show used of total bytes."""
    used, total = (figure(status.get(f"{name}_{part}_bytes")) for part in ("used", "total"))
    return gauge(used, total, "none" if total == 0 else f"{size(used)}/{size(total)}")


def node_draw(status: NodeStatus) -> str:
    """Format the node's draw, marking an estimate."""
    mark = "~" if find(status, "node_power", "estimated") else ""
    return mark + number(status["node_power_watts"], " W")


def with_gpu_indices(status: NodeStatus, text: str) -> str:
    """Replace GPU UUIDs in a message."""
    return named_gpus(text, {gpu["uuid"]: gpu["gpu"] for gpu in status["gpus"]})


def few(messages: list[str], level: str = "warning") -> Notes:
    """Limit the messages below a table."""
    more = len(messages) - _NOTES_MAX
    shown = [*messages[:_NOTES_MAX], f"and {more} more"] if more > 1 else messages
    return [(message, level) for message in shown if message]
