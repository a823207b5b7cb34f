"""The Orchestrator screen: automatic control, and who can reach the control API."""

from esnode.base.text import UNKNOWN
from esnode.model.documents.control import ControlDecision, ControlFeature, ControlStatus
from esnode.model.documents.jobs import JobSummary
from esnode.model.documents.status import GpuStatus
from esnode.model.job_states import LIVE_JOB_STATES, Phase
from esnode.views.console.panels import Fact, Facts, Message, Page, Panel
from esnode.views.console.screens import gpu
from esnode.views.console.screens.common import degradation, few, with_gpu_indices
from esnode.views.console.store import CONTROL, JOBS, SETTINGS, View
from esnode.views.console.table import Table
from esnode.views.console.theme import marked
from esnode.views.text.no_gpus import no_gpus_text, why_gpus_are_unknown
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Column

_DEVICES: tuple[Column[GpuStatus], ...] = (
    gpu.INDEX,
    *gpu.LOAD,
    fields.text("STATE", "state"),
    fields.prose("JOBS", "jobs"),
)
_FEATURES: tuple[Column[ControlFeature], ...] = (
    fields.text("FEATURE", "name"),
    fields.text("MODE", "mode"),
    fields.numeric("LEFT", "budget_remaining"),
    fields.numeric("LIMIT", "budget_per_hour", "{:.0f}/h".format),
    fields.prose("NOTE", lambda row: "paused" if row["pause"] else row["tripped"]),
    fields.text("PURPOSE", "summary", is_wide=True),
)
_NO_ACTIONS = "None is in force or proposed. Press t for the past ones."
_DECISIONS: tuple[Column[ControlDecision], ...] = (
    fields.seconds("AGE", "age_seconds"),
    fields.text("FEATURE", "feature"),
    fields.text("RESULT", "word"),
    fields.prose("ACTION", "line", keeps=ALWAYS),
    fields.text("EVIDENCE", lambda row: "; ".join(row["evidence"]), is_wide=True),
)


class _DeviceRow(GpuStatus):
    jobs: str
    state: str | None


def page(view: View) -> Page:
    """Control modes, devices and recent automatic actions."""
    status = view.status
    jobs = listing["jobs"] if (listing := view.read(view.of_node(JOBS))) else None
    control = view.require(view.of_node(CONTROL))
    running = [job for job in jobs or () if job["state"] in LIVE_JOB_STATES]
    queued = sum(job["phase"] == Phase.QUEUED for job in jobs or ())
    managed = UNKNOWN if why_gpus_are_unknown(status) else f"{len(status['gpus'])} GPUs managed"
    facts: list[Fact] = [
        ("Autonomy", _autonomy(control)),
        ("Degradation", degradation(status)),
        ("Devices", managed),
        ("Tasks", UNKNOWN if jobs is None else f"{len(running)} running, {queued} pending"),
    ]
    devices = [_device(device, running, control) for device in status["gpus"]]
    actions = [
        row | {"line": with_gpu_indices(status, row["line"])} for row in control["decisions"]
    ]
    actions.sort(key=lambda row: row["age_seconds"])
    return [
        [Facts("Orchestrator", facts), _exposure(view)],
        [
            Table("Devices", _DEVICES, devices, empty=no_gpus_text(status), level=gpu.gpu_level),
            Table(
                "Automatic control", _FEATURES, control["features"], notes=few([control["trouble"]])
            ),
        ],
        [Table("Current actions", _DECISIONS, actions, empty=_NO_ACTIONS)],
    ]


def _autonomy(control: ControlStatus) -> str:
    """Summarize whether automatic control acts, by the strongest mode that any feature has."""
    if control["pause"]:
        return "PAUSED by an operator"
    for mode, label in (("enforce", "ACTIVE"), ("observe", "OBSERVE ONLY")):
        if count := sum(feature["mode"] == mode for feature in control["features"]):
            return f"{label}: {count} of {len(control['features'])} features {mode}"
    return "OFF"


def _device(device: GpuStatus, running: list[JobSummary], control: ControlStatus) -> _DeviceRow:
    """Return a GPU's row, with its jobs and its state. The later checks override the earlier."""
    jobs = ", ".join(job["name"] for job in running if device["uuid"] in job["gpus"])
    busy = device.get("util_percent")
    if jobs or busy:
        state: str | None = "active"
    else:
        state = None if busy is None else "standby"
    if any(limit["gpu"] == device["uuid"] for limit in control["held_limits"]):
        state = "cooling"
    limited = {"DOWN": "down", "THERM": "throttled", "PWR": "capped"}
    return {**device, "jobs": jobs, "state": limited.get(gpu.throttling(device) or "", state)}


def _exposure(view: View) -> Panel:
    """Return the panel that says who can reach the control API over TCP."""
    query = view.of_node(SETTINGS)
    title = "Control API over TCP"
    settings = view.read(query)
    if not settings:
        return Message(title, view.why_missing(query))
    api = settings["orchestrator"]
    if not (api["enabled"] and api["has_token"]):
        exposure = marked("none: control socket only", "ok")
    elif not api["allow_public"]:
        exposure = marked("loopback only", "ok")
    elif settings["has_tls"]:
        exposure = marked("public", "warning")
    else:
        exposure = marked("public, token sent without TLS", "critical")
    facts: list[Fact] = [
        ("Enabled", "yes" if api["enabled"] else "no"),
        ("Token", "set" if api["has_token"] else "not set"),
        ("Exposure", exposure),
        ("Binding", settings["listen_address"]),
    ]
    return Facts(title, facts)
