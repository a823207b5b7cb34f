"""The Metrics Profiles screen: groups of collectors that can be switched on and off."""

from typing import TypedDict

from esnode.config.metric_sets import SETS
from esnode.views.console.intents import RowKey, SetSwitches
from esnode.views.console.panels import Message, Page
from esnode.views.console.store import SETTINGS, View
from esnode.views.console.table import Table
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Column

_HOST = tuple(key for key in SETS["host"] if key != "enable_work")
PROFILES = (
    ("Host", "CPU, memory, disks and network", _HOST),
    ("GPU core", "GPU load, memory, draw and errors", ("enable_gpu",)),
    ("Power & energy", "Node and CPU power meters", ("enable_power",)),
    ("Workloads", "CPU, memory and energy per workload", ("enable_work",)),
    ("App", "Tokens of inference servers", ("enable_app",)),
    ("Rack thermals", "BMC sensors; needs Power & energy", ("enable_ipmi",)),
)
"""Each row is a profile's name, what it collects, and the settings that it switches."""
_COLUMNS: tuple[Column[_ProfileRow], ...] = (
    fields.text("PROFILE", "id", keeps=ALWAYS),
    fields.text("ON", lambda row: "[Y]" if row["is_on"] else "[N]", keeps=ALWAYS),
    fields.text("STATE", "state"),
    fields.prose("COLLECTS", "purpose"),
    fields.text("KEYS", lambda row: ", ".join(row["keys"]), is_wide=True),
)
_HELP = (
    "A toggle edits the configuration file of this machine's agent and reloads the agent, after "
    "showing the change. It is not available for other nodes or in a read-only console."
)


class _ProfileRow(TypedDict):
    id: str
    purpose: str
    keys: tuple[str, ...]
    is_on: bool
    state: str | None


def _toggle(row: _ProfileRow) -> SetSwitches:
    question = f"Turn {row['id']} {'off' if row['is_on'] else 'on'}?"
    is_gpu_off = row["is_on"] and "enable_gpu" in row["keys"]
    caution = ""
    if is_gpu_off:
        caution = "Power capping, thermal management and GPU scheduling depend on it."
    return SetSwitches(question, dict.fromkeys(row["keys"], not row["is_on"]), caution)


def page(view: View) -> Page:
    """Each profile's switch, and the state of its collectors."""
    settings = view.read(view.of_node(SETTINGS))
    switches = settings["switches"] if settings else None
    rows: list[_ProfileRow] = []
    for name, purpose, keys in PROFILES:
        sources = (row for row in view.status["sources"] if f"enable_{row['collector']}" in keys)
        states = {source["state"] for source in sources} - {"disabled"}
        # Without the settings, a profile counts as on if any of its collectors is not disabled.
        is_on = any(switches[key]["value"] for key in keys) if switches else bool(states)
        worst = next(
            (state for state in ("failed", "stalled", "ok", "unavailable") if state in states), None
        )
        state = worst if is_on else "off"
        rows.append({"id": name, "purpose": purpose, "keys": keys, "is_on": is_on, "state": state})
    toggles = [RowKey(key, "Toggle", _toggle, writes=True) for key in ("space", "enter")]
    return [
        [Table("Metrics profiles", _COLUMNS, rows, keys=() if view.route.node else toggles)],
        [Message("About", _HELP)],
    ]
