"""The GPU & Power screen."""

from functools import partial
from typing import TYPE_CHECKING

from cluster.base.structs import replace
from cluster.status.conditions import GPU_DRAIN_KINDS
from esnode.base.text import UNKNOWN, number, watts_text
from esnode.model.documents.status import GpuStatus, NodeStatus
from esnode.model.documents.status_rows import GpuProcessRow, ProcessOwnerRow
from esnode.model.readings.gpu import ProcessOwner
from esnode.views.console.graphics import Graphic, bar, gauge, sparkline
from esnode.views.console.intents import RowKey, RunCommand
from esnode.views.console.panels import Fact, Facts, Page
from esnode.views.console.screens import charts, heat
from esnode.views.console.screens.common import few, node_draw
from esnode.views.console.screens.draw import with_current_draw
from esnode.views.console.store import JOBS, POWER, SCHEDULER, STATUS, View
from esnode.views.console.table import Table
from esnode.views.console.theme import marked, span
from esnode.views.text.cluster_text import cell_text, count, find
from esnode.views.text.no_gpus import no_gpus_text
from esnode.views.text.power.node_power import node_power_label
from esnode.views.text.tables import fields
from esnode.views.text.tables.columns import ALWAYS, Column
from esnode.views.text.tables.rows import AnyRow

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from esnode.model.documents.jobs import AnyJob, NodeJobList
    from esnode.model.documents.migrations import SchedulerStatus


class _ProcessRow(GpuProcessRow):
    id: tuple[str, int]
    gpu: str | None
    workload: str | None
    user: str | None


def _ecc(gpu: GpuStatus, error: str) -> int | None:
    """Return the number of errors since the driver was loaded."""
    # The driver calls the counters since it was loaded "volatile".
    counters = gpu["health"]["ecc"] if "health" in gpu else ()
    counts = {(row["error"], row["scope"], row["location"]): row["count"] for row in counters}
    return counts.get((error, "volatile", "total"))


def throttling(gpu: GpuStatus) -> str | None:
    """Return THERM, PWR, NO, or DOWN for a GPU that does not respond."""
    if not gpu["up"]:
        return "DOWN"
    if gpu.get("thermal_throttle") is None:
        return None
    if gpu["thermal_throttle"]:
        return "THERM"
    return "PWR" if gpu["power_throttle"] else "NO"


def gpu_level(gpu: GpuStatus) -> str:
    """Return the severity of a GPU's row."""
    is_hot = heat.is_hot(gpu.get("thermal_level"))
    if is_hot or not gpu["up"] or _ecc(gpu, "uncorrected"):
        return "critical"
    reasons = gpu["health"]["throttle_reasons"] if "health" in gpu else None
    is_braked = "hw_power_brake_slowdown" in (reasons or ())
    return "warning" if _ecc(gpu, "corrected") or is_braked or throttling(gpu) == "THERM" else "ok"


INDEX: Column[GpuStatus | _ProcessRow] = fields.numeric(
    "GPU", lambda row: row["gpu"] and int(row["gpu"]), keeps=ALWAYS
)
LOAD = (
    fields.percent("UTIL", "util_percent"),
    fields.gpu_memory(),
    fields.watts("DRAW", "power_watts"),
)
_GPUS: tuple[Column[GpuStatus], ...] = (
    INDEX,
    fields.text("MODEL", fields.gpu_model, keeps=4),
    *LOAD,
    fields.watts("CAP", "power_limit.enforced_watts"),
    fields.celsius("TEMP", "temperature_celsius"),
    fields.numeric("MHZ", "clock_sm_mhz", keeps=2),
    fields.percent("FAN", "fan_percent", keeps=3),
    fields.text(
        "ECC", lambda row: f"{count(_ecc(row, 'corrected'))}/{count(_ecc(row, 'uncorrected'))}"
    ),
    fields.text("THROTTLE", throttling),
    fields.text("UUID", "uuid", is_wide=True),
    fields.text("PCI", "identity.pci_bus_id", is_wide=True),
    fields.text("SERIAL", "identity.serial", is_wide=True),
    fields.text("PSTATE", "health.pstate", is_wide=True),
    fields.celsius("MEMTEMP", "memory_temperature_celsius", is_wide=True),
    fields.seconds("AGE", "age_seconds", is_wide=True),
)
_PROCESSES: tuple[Column[_ProcessRow], ...] = (
    INDEX,
    fields.numeric("PID", "pid", count),
    fields.text("USER", "user", keeps=3),
    fields.text("PROCESS", "name"),
    fields.text("TYPE", "kind", keeps=1),
    fields.byte_size("MEMORY", "memory_used_bytes"),
    fields.prose("WORKLOAD", "workload"),
)


def _draw_bar(gpu: GpuStatus) -> Graphic:
    if (limit := gpu.get("power_limit")) is None:
        return bar(gpu.get("power_watts"), None, None)
    return bar(gpu.get("power_watts"), limit["enforced_watts"], limit["max_watts"])


def _down_notes(status: NodeStatus) -> list[str]:
    """Return one line for each GPU that is down or that the driver has lost."""
    lost = driver["lost"] if (driver := status.get("gpu_driver")) else ()
    reasons = {gpu["what"].replace("gpu:", "GPU "): gpu["reason"] for gpu in lost}
    for gpu in status["gpus"]:
        if not gpu["up"]:
            reasons[f"GPU {gpu['gpu'] or gpu['uuid']}"] = gpu["reason"]
    return [
        reason if str(reason).startswith(f"{name} ") else f"{name}: {reason}"
        for name, reason in reasons.items()
    ]


def drain_keys[Row: AnyRow](
    locate: Callable[[Row], tuple[str, object, str]],
) -> tuple[RowKey[Row], RowKey[Row]]:
    """The keys that drain and undrain a row's GPU. `locate` returns its node, index and UUID."""

    def drain(row: Row) -> RunCommand:
        node, index, uuid = locate(row)
        effect = "Its esnode jobs move to other GPUs, and it gets no new ones. Undo with u."
        arguments = ("cluster", "drain", "--wait=0s", f"--gpu={uuid}", node)
        return RunCommand(f"Drain GPU {index} of {node}?", effect, arguments)

    def undrain(row: Row) -> RunCommand:
        node, index, uuid = locate(row)
        effect = "The GPU accepts jobs again, unless it has a fault. Undo with d."
        arguments = ("cluster", "undrain", f"--gpu={uuid}", node)
        return RunCommand(f"Undrain GPU {index} of {node}?", effect, arguments)

    return RowKey("d", "Drain GPU", drain, writes=True), RowKey(
        "u", "Undrain GPU", undrain, writes=True
    )


def _locate(node: str, gpu: GpuStatus) -> tuple[str, object, str]:
    return node, gpu["gpu"] or gpu["uuid"], gpu["uuid"]


def _drain_notes(status: NodeStatus) -> list[str]:
    conditions = status.get("conditions") or ()
    return [condition["text"] for condition in conditions if condition["kind"] in GPU_DRAIN_KINDS]


def gpu_table(view: View) -> Table[GpuStatus]:
    """One row for each GPU."""
    status = view.status
    query = view.of_node(STATUS)

    def trend(gpu: GpuStatus) -> Graphic:
        return sparkline(view.store.sample(query, gpu["uuid"], gpu.get("util_percent")), 100)

    reasons = [row["reason"] for row in status["sources"] if row["collector"] == "gpu"]
    version = find(status, "gpu_driver", "driver_version")
    columns = list(_GPUS)
    caption = f"driver {version}, ECC corrected/uncorrected" if version else ""
    models = {fields.gpu_model(gpu) for gpu in status["gpus"]} - {""}
    if view.is_narrow and len(models) == 1:
        columns = [
            replace(column, is_wide=True) if column.name == "MODEL" else column
            for column in columns
        ]
        caption = models.pop() + (f", driver {version}" if version else "")
    keys: Sequence[RowKey[GpuStatus]] = ()
    if cluster := status.get("cluster"):
        keys = drain_keys(partial(_locate, cluster["node"]))
    return Table(
        "GPUs",
        columns,
        status["gpus"],
        caption=caption,
        empty=" ".join([no_gpus_text(status), *reasons[:1]]),
        notes=[*few(_down_notes(status), "critical"), *few(_drain_notes(status), "info")],
        keys=keys,
        identity="uuid",
        level=gpu_level,
        graphics={"■ DRAW □ CAP": _draw_bar, "UTIL TREND": trend},
    )


def node_power(view: View) -> list[Fact]:
    """The node's draw against its cap."""
    status = with_current_draw(view)
    power = view.read(view.of_node(POWER))
    kinds = {condition["kind"] for condition in status.get("conditions") or ()}
    is_over = "power_cap_ignored" in kinds
    cap = find(power, "cap", "in_force_watts")
    highest = find(power, "cap", "highest_watts")
    # If the GPUs ignore their cap, compare the draw with the cap that they should keep.
    if is_over:
        cap = find(power, "cap", "wanted_watts") or cap
    envelope = status["node_power_envelope_watts"]
    # The gauge's scale: the cap, else the alert threshold, else the highest possible draw.
    gauge_scale = cap or envelope or highest
    text = f"{node_draw(status)}/{watts_text(gauge_scale)}" if gauge_scale else node_draw(status)

    if cap:
        limits_text = f"cap {number(cap, ' W')}"
    elif power:
        limits_text = "no cap"
    else:
        limits_text = "cap -"
    if envelope:
        limits_text += f", alert above {number(envelope, ' W')}"
    if status["node_power_envelope_exceeded"]:
        limits_text += " (EXCEEDED)"

    source = cell_text(find(status, "node_power", "source"))
    label = node_power_label(power) if power else UNKNOWN
    control = span(f"{label}, meter: {source}")

    if is_over or "power_gate_closed" in kinds:
        control = marked(f"cap NOT in force, meter: {source}", "critical" if is_over else "warning")
    return [
        (
            "Node draw",
            gauge(status["node_power_watts"], gauge_scale, text, warns=False, is_critical=is_over),
        ),
        ("Limit", limits_text),
        ("Control", control),
    ]


def _owner(view: View, owner: ProcessOwnerRow | None) -> tuple[str | None, str | None]:
    """Return the name and the user of the workload that a process belongs to."""
    if not owner:
        return None, None
    listing: NodeJobList | SchedulerStatus | None = None
    if owner["kind"] == "esnode":
        listing = view.read_slowly(view.of_node(JOBS))
    elif owner["kind"] == "slurm":
        listing = view.read_slowly(view.of_node(SCHEDULER))
    jobs: Sequence[AnyJob] = listing["jobs"] if listing else ()
    if job := next((job for job in jobs if job["id"] == owner["name"]), None):
        return job["name"], job.get("user")
    return ProcessOwner(kind=owner["kind"], name=owner["name"]).display_name, None


def _process_row(view: View, gpu: GpuStatus, process: GpuProcessRow) -> _ProcessRow:
    workload, user = _owner(view, process.get("keeper"))
    identity = gpu["uuid"], process["pid"]
    return {**process, "id": identity, "gpu": gpu["gpu"], "workload": workload, "user": user}


def page(view: View) -> Page:
    """The GPUs, their processes and the node's power."""
    gpus = view.status["gpus"]
    processes = [
        _process_row(view, gpu, process) for gpu in gpus for process in gpu.get("processes") or ()
    ]
    is_known = all(gpu.get("processes") is not None for gpu in gpus)
    empty = "No process uses a GPU." if is_known else "Not all GPUs report their processes."
    return [
        [Facts("Node power", node_power(view))],
        [gpu_table(view)],
        charts.charts(view, charts.GPU_UTIL, charts.GPU_DRAW, charts.GPU_HEAT),
        [Table("Processes", _PROCESSES, processes, empty=empty)] if gpus else [],
    ]
