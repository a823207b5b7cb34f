"""`esnode status`: the health and telemetry of one node."""

import json
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from esnode.base.text import UNKNOWN, duration, number, size, watts_text
from esnode.cli.ignored_conditions import ignore_advice, ignored_entries, ignored_gpus
from esnode.cli.shared.context import EXIT_DEGRADED, wants_color
from esnode.cli.shared.text import echo, echo_colored, fitted
from esnode.views.text.cluster_text import colored, plain
from esnode.views.text.power.verdict import verdict_lines
from esnode.views.text.text import sanitize_document, table

if TYPE_CHECKING:
    from esnode.model.documents.status import NodeStatus

_HEAT_KINDS = ("overheating", "thermal_slowdown")
"""The conditions that replace a `gpu_too_hot` condition about the same GPU."""
_SUPPORTED_DRIVER = "supported driver"
"""The `what` of the absence that an old driver reports."""
_SOURCE_KINDS = ("failed_source", "stalled_source")
"""The conditions about collectors, which `_agent_failure_lines` reports in more detail."""


@click.command()
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.status/1).")
@click.option("--wide", "is_wide", is_flag=True, help="Also list what this machine lacks.")
@click.pass_context
def status(ctx: click.Context, as_json: bool, *, is_wide: bool = False) -> None:
    """Show the health and telemetry of this node.

    \b
    esnode status                               the agent of this machine
    esnode --agent http://node7:9100 status     another one

    Exit codes: 0 healthy or starting, 1 degraded or a collector is failing, 3 agent unreachable.
    `healthy` in the JSON is also true while starting; `/readyz` waits for the first readings.
    """
    from esnode.cli.shared.options import read_agent
    from esnode.client import fetch_status

    document = read_agent(ctx, fetch_status)
    if as_json:
        echo(json.dumps(document, indent=2))
    else:
        echo_colored(fitted(render(document, is_colored=wants_color(ctx), is_wide=is_wide)))
    if not document["healthy"] or document["degradation_score"] or _has_warning(document):
        sys.exit(EXIT_DEGRADED)


def _has_warning(document: NodeStatus) -> bool:
    return any(condition["severity"] != "info" for condition in document.get("conditions", ()))


def _awaits_gpus(document: NodeStatus) -> bool:
    return any(
        source["collector"] == "gpu" and source["state"] == "pending"
        for source in document["sources"]
    )


def render(document: NodeStatus, *, is_colored: bool, is_wide: bool = True) -> str:
    """Render the status screen. `is_wide` adds absent hardware other than GPUs."""
    document = sanitize_document(document)  # tags and remote documents are untrusted

    def paint(text: str, color: str) -> str:
        return click.style(text, fg=color) if is_colored else text

    parts = [_summary(document, paint), _rack(document, is_colored=is_colored), _machine(document)]
    if document["gpus"]:
        parts.append(_gpus(document, paint))
        parts.append(_instances(document))
    parts.extend(problem_lines(document, paint, is_wide=is_wide))
    return "\n\n".join(part for part in parts if part)


def _summary(document: NodeStatus, paint: Any) -> str:
    score = document["degradation_score"]
    if not document["healthy"]:
        word = "NOT HEALTHY"
        color = "red"
    elif score:
        word = f"DEGRADED ({score})"
        color = "yellow"
    elif _has_warning(document):
        word = "DEGRADED"
        color = "yellow"
    elif _awaits_gpus(document):
        word = "starting (GPUs not read yet)"
        color = "yellow"
    else:
        word = "healthy"
        color = "green"
    up = duration(document["uptime_seconds"])
    head = (
        f"{document['hostname']}  {paint(word, color)}  agent {document['agent_version']}, up {up}"
    )
    tags = "  ".join(f"{name}={value}" for name, value in document["tags"].items())
    return f"{head}\n{tags}" if tags else head


def _rack(document: NodeStatus, *, is_colored: bool) -> str:
    """Render the node's cluster and the verdict on its rack; empty outside a cluster."""
    if not (cluster := document.get("cluster")):
        return ""
    first, *details = verdict_lines(cluster["verdict"], paint=colored if is_colored else plain)
    rows = [
        ("Cluster", f"{cluster['name']}, as node {cluster['node']} in rack {cluster['rack']}"),
        ("Rack", first),
        *(("", line) for line in details),
    ]
    return fitted("\n".join(f"{name:<9}{text}" for name, text in rows), indent=11)


def _machine(document: NodeStatus) -> str:
    """Render the host's CPU, memory, disk, network and power, one labelled line each."""
    averages = document["load_avg_1m"], document["load_avg_5m"], document["load_avg_15m"]
    loads = " ".join(number(load, digits=2) for load in averages)
    node_power = document["node_power"]
    power = UNKNOWN
    if node_power:
        mark = "estimated, " if node_power["estimated"] else ""
        power = f"{watts_text(node_power['watts'])} ({mark}{node_power['source']})"
    envelope = document["node_power_envelope_watts"]
    if envelope:
        envelope_state = "EXCEEDED" if document["node_power_envelope_exceeded"] else "ok"
        power += f"  envelope {watts_text(envelope)} {envelope_state}"

    app = document["app"]
    used = size(document["mem_used_bytes"])
    total = size(document["mem_total_bytes"])
    root_used = size(document["disk_root_used_bytes"])
    root_total = size(document["disk_root_total_bytes"])
    received = size(document["net_rx_bytes_per_sec"])
    sent = size(document["net_tx_bytes_per_sec"])
    busy = number(document["cpu_util_percent"], "%")
    cores = document["cpu_cores"] or UNKNOWN
    rows = [
        ("CPU", f"{busy} of {cores} cores, load {loads}"),
        ("Memory", f"{used} of {total} used, swap {size(document['swap_used_bytes'])}"),
        ("Disk /", f"{root_used} of {root_total} used"),
        ("Network", f"{document['primary_nic'] or UNKNOWN}  in {received}/s  out {sent}/s"),
        ("Power", power),
    ]
    if app["endpoints"]:
        rate = number(app["tokens_per_sec"], "/s", 1)
        rows.append(("Tokens", f"{rate}, {number(app['tokens_per_joule'], ' per joule', 3)}"))
    if others := _others(document):
        rows.append(("Others", others))
    return "\n".join(f"{name:<9}{text}" for name, text in rows)


def _gpus(document: NodeStatus, paint: Any) -> str:
    """Render the table of GPUs. A GPU that is down is red, and a degraded one is yellow."""
    rows = []
    for gpu in document["gpus"]:
        if not gpu["up"]:
            # The reason is printed below the table.
            state = "not read yet" if gpu["up"] is None else "DOWN"
            # The six remaining columns are unknown.
            rows.append([gpu["gpu"] or UNKNOWN, state, *[UNKNOWN] * 6])
            continue
        is_partitioned = gpu.get("mig_tree") and gpu["util_percent"] is None
        rows.append(
            [
                gpu["gpu"] or UNKNOWN,
                gpu["name"].removeprefix("NVIDIA "),
                "MIG" if is_partitioned else number(gpu["util_percent"], "%"),
                f"{size(gpu['memory_used_bytes'])} / {size(gpu['memory_total_bytes'])}",
                number(gpu["temperature_celsius"], " C"),
                number(gpu["power_watts"], " W"),
                number(gpu["power_limit"]["enforced_watts"], " W"),
                _throttle(gpu["health"]["throttle_reasons"]),
            ]
        )

    header = ["GPU", "Name", "Util", "Memory", "Temp", "Draw", "Cap", "Throttle"]
    lines = table(header, rows, right=(2, 3, 4, 5, 6)).splitlines()
    flagged = {flag["subject"] for flag in document["degradation_flags"]}
    # Colours are added after the layout, so that they take no width. Line 0 is the header.
    for line_number, gpu in enumerate(document["gpus"], start=1):
        if gpu["up"] is False:
            lines[line_number] = paint(lines[line_number], "red")
        elif gpu["up"] and gpu["uuid"] in flagged:
            lines[line_number] = paint(lines[line_number], "yellow")
    return "\n".join(lines)


def _instances(document: NodeStatus) -> str:
    """Render the MIG instances; empty if there are none."""
    rows = []
    for gpu in document["gpus"]:
        for instance in gpu.get("mig_tree") or ():
            busy = (instance["activity"] or {}).get("graphics")
            rows.append(
                [
                    f"{gpu['gpu'] or UNKNOWN}.{instance['gpu_instance']}",
                    instance["profile"],
                    number(None if busy is None else busy * 100, "%"),
                    f"{size(instance['memory_used_bytes'])} / "
                    f"{size(instance['memory_total_bytes'])}",
                    ", ".join(inner["uuid"] for inner in instance["compute_instances"]),
                ]
            )
    return table(["MIG", "Profile", "Util", "Memory", "UUID"], rows, right=(2, 3)) if rows else ""


def _links(document: NodeStatus) -> list[str]:
    """One line for each GPU whose NVLinks are not all up. A card without a bridge has none up."""
    ignored = ignored_entries(document)
    return [
        f"! GPU {gpu['gpu']}: {links['active']} of {links['links']} NVLinks are up"
        for gpu in document["gpus"]
        if (links := gpu.get("nvlink")) and links["active"] < links["links"]
        if links["active"] or gpu.get("fabric")
        if f"hardware_degraded:{gpu['uuid']}" not in ignored
    ]


def _others(document: NodeStatus) -> str:
    """List the GPU workloads that esnode does not manage."""
    gpus_of: dict[str, list[str]] = {}
    for gpu in document["gpus"]:
        for process in gpu.get("processes") or ():
            owner = process.get("keeper")
            if owner is not None and owner["kind"] != "esnode":
                indices = gpus_of.setdefault(f"{owner['kind']} {owner['name']}", [])
                if (index := gpu["gpu"] or UNKNOWN) not in indices:
                    indices.append(index)
    lines = (f"{name} on GPU {', '.join(indices)}" for name, indices in sorted(gpus_of.items()))
    return "; ".join(lines)


def _throttle(reasons: list[str] | None) -> str:
    if reasons is None:
        return UNKNOWN
    return ", ".join(reason for reason in reasons if reason != "gpu_idle") or "none"


def problem_lines(document: NodeStatus, paint: Any, *, is_wide: bool = True) -> list[str]:
    """Return up to three blocks: the problems, how to ignore them, and the missing collectors."""
    problems = [
        *_flag_lines(document, paint),
        *_condition_lines(document, paint),
        *(paint(line, "yellow") for line in _links(document)),
        *_gpu_failure_lines(document, paint),
        *_agent_failure_lines(document, paint),
    ]
    missing = {
        name: f"  {name}: {absence['reason']}"
        for name, absences in document["absent"].items()
        for absence in absences
        if absence["what"] == name and (is_wide or name == "gpu")
    }
    if "gpu" in missing:
        missing.pop("gpu_events", None)  # absent for the same reason
    blocks = ["\n".join(problems)] if problems else []
    if advice := ignore_advice(document):
        blocks.append(advice)
    if missing:
        blocks.append(
            "Not on this machine (see `esnode diagnostics`):\n" + "\n".join(missing.values())
        )
    return blocks


def _flag_lines(document: NodeStatus, paint: Any) -> Iterator[str]:
    """Yield the degradation flags, except those that only repeat a power brake's condition."""
    from esnode.model.readings.clock_causes import is_brake_only

    # Include the index, which is all that the GPU table shows.
    names = {
        gpu["uuid"]: f"GPU {gpu['gpu']} ({gpu['uuid']})" for gpu in document["gpus"] if gpu["gpu"]
    }
    conditions = document.get("conditions", ())
    is_braked = any(condition.get("kind") == "power_brake" for condition in conditions)
    for flag in document["degradation_flags"]:
        if is_braked and is_brake_only(flag["kind"], flag["detail"]):
            continue
        subject = flag["subject"]
        name = names.get(subject, subject)
        detail = flag["detail"].removeprefix(f"GPU {subject}: ")
        if subject in detail:
            name = name.removesuffix(f" ({subject})")
        yield paint(f"! {flag['kind']} {name}: {detail}".replace(" :", ":"), "yellow")


def _condition_lines(document: NodeStatus, paint: Any) -> Iterator[str]:
    # Degradation flags, overheating GPUs and failing collectors have more detailed lines.
    detailed = {(flag["kind"], flag["subject"]) for flag in document["degradation_flags"]}
    for condition in document.get("conditions", ()):
        kind = condition.get("kind")
        text = condition["text"]
        if kind in _HEAT_KINDS:  # sorted by severity, so these come first
            detailed.add(("gpu_too_hot", condition["subject"]))
        if (kind, condition.get("subject")) in detailed or kind in _SOURCE_KINDS:
            continue
        yield f"- {text}" if condition["severity"] == "info" else paint(f"! {text}", "red")


def _gpu_failure_lines(document: NodeStatus, paint: Any) -> Iterator[str]:
    """Yield the GPUs that are down, and what the driver has lost or lacks."""
    down = {gpu["uuid"]: gpu for gpu in document["gpus"] if gpu["up"] is False}
    ignored = ignored_gpus(document)
    for uuid, gpu in down.items():
        text = f"GPU {gpu['gpu'] or uuid} is down: {gpu['reason']}"
        yield f"- {text}" if uuid in ignored else paint(f"! {text}", "red")
    driver = document.get("gpu_driver")
    if not driver:
        return
    already_listed = {f"gpu:{gpu['gpu']}" for gpu in down.values()}
    conditions = " ".join(condition["text"] for condition in document.get("conditions", ()))
    for lost in driver.get("lost", ()):
        if lost["what"] not in already_listed and lost["reason"] not in conditions:
            yield paint(f"! {lost['what']}: {lost['reason']}", "red")
    for entry in driver.get("absent", ()):
        if entry["what"].startswith("visible_devices:"):
            setting = entry["what"].replace(":", " entry ", 1)
            yield paint(f"! gpu_{setting}: {entry['reason']}", "yellow")
    for entry in driver.get("absent", ()):
        if entry["what"] == _SUPPORTED_DRIVER:
            yield paint(f"! {entry['reason']}", "yellow")


def _agent_failure_lines(document: NodeStatus, paint: Any) -> Iterator[str]:
    """Yield failing collectors, dropped metric series and failing alert receivers."""
    down_uuids = {gpu["uuid"] for gpu in document["gpus"] if gpu["up"] is False}
    for source in document["sources"]:
        if source.get("is_ignored"):
            continue  # listed as a notice
        if source["state"] in ("failed", "stalled") and source["target"] not in down_uuids:
            name = f"{source['collector']} {source['target']}".rstrip()
            yield paint(f"! {name} {source['state']}: {source['reason']}", "red")
    for family, count in document.get("dropped_series", {}).items():
        line = f"! {family}: {count} series are left out of /metrics (metrics_series_max)"
        yield paint(line, "yellow")
    is_delivery_ignored = any(
        entry.startswith("alert_undelivered") for entry in ignored_entries(document)
    )
    for receiver in document.get("alert_receivers") or ():
        if receiver["error"] and not is_delivery_ignored:
            yield paint(f"! {receiver['error']}", "red")
