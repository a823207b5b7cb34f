"""`esnode diagnostics`."""

import json
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from cluster.base.structs import replace
from cluster.status.conditions import KIND_TRAITS, ConditionKind
from esnode import __version__
from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.cli.checks import Check, system_checks
from esnode.cli.ignored_conditions import drained_faults_of, ignore_checks, ignored_gpus
from esnode.cli.shared.context import (
    EXIT_DEGRADED,
    EXIT_USAGE,
    agent_locator,
    client_config,
    config_or_exit,
    fail,
    read_config,
    wants_color,
)
from esnode.cli.shared.remote import require_local
from esnode.cli.shared.text import echo, echo_colored, fitted
from esnode.config import Config, ConfigError, simulated_hardware_file
from esnode.config.load import agent_folder
from esnode.connection import AgentNotFound
from esnode.model.documents.status import NodeStatus
from esnode.model.readings.host import Absence
from esnode.model.readings.ignoring.entries import IgnoredConditions
from esnode.model.readings.sample import Reading
from esnode.model.routes.power import NODE_POWER
from esnode.telemetry.scheduler import CollectorScheduler
from esnode.views.text.text import one_line, table

if TYPE_CHECKING:
    from esnode.client import AgentEndpoint

COLORS = {"ok": "green", "note": "cyan", "missing": "yellow", "broken": "red"}
ADVICE_COLUMN = 9
SUBJECT_COLUMNS = 26
"""Longer subjects, such as mount points, overflow instead of widening the column."""

PARTS_WITH_ABSENCES = (
    "cpu", "memory", "disk", "network", "numa", "power", "ipmi", "gpu", "hardware", "rdma",
    "clock", "work", "job_files", "system", "network_detail", "units",
    "textfile",
)  # fmt: skip
"""The parts of a `Reading` that list the values that their collector could not provide."""


@click.command()
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.diagnostics/1).")
@click.option(
    "--bundle",
    is_flag=False,
    flag_value=".",
    metavar="[PATH]",
    help="Also write a redacted .tar.gz of raw readings for a bug report, to a new file or into a "
    "directory (default: the current one).",
)
@click.pass_context
def diagnostics(ctx: click.Context, as_json: bool, bundle: str | None = None) -> None:
    """Check drivers, permissions and collectors on this node, and suggest fixes.

    Runs every collector once. Needs no agent and changes nothing. Exits with 1 if a check is
    BROKEN, for example because a GPU is down. With --agent, the lines from `agent` to `node meter`
    describe that agent, and all others this machine.

    \b
    esnode diagnostics
    esnode diagnostics --bundle
    esnode --hardware simulated:h100x8 diagnostics --json
    """
    require_local(ctx, "inspects the machine that it runs on")
    loaded = config_or_exit(ctx) if bundle is None else client_config(ctx)
    bundle_path = None if bundle is None else _bundle_path(Path(bundle))
    endpoint = None
    if sys.stderr.isatty():
        echo("reading every source once ...", err=True)
    try:
        endpoint = agent_locator(ctx).query("")
        checks = list(check_agent(endpoint))
    except AgentNotFound as error:
        checks = [Check(subject="agent", state="note", detail=str(error))]
    is_agent_up = checks[0].state == "ok"
    if endpoint is not None and is_agent_up:
        checks += _check_node_meter(endpoint)
    checks += system_checks(
        procfs=Path(loaded.config.procfs_path),
        sysfs=Path(loaded.config.sysfs_path),
        kernel_log=Path(loaded.config.kernel_log_path),
        state_dir=agent_folder(loaded),
        listen=loaded.config.listen_address,
        is_agent_up=is_agent_up,
    )
    checks += _check_config(ctx)
    with _without_new_files(loaded.config) as config:
        if config is not loaded.config and is_agent_up:
            detail = "the checks below read a new simulated machine, not the agent's"
            checks.append(Check(subject="hardware", state="note", detail=detail))
        reading = read_once(config)
    status = _agent_status(endpoint)
    checks += source_checks(reading, _ignored_conditions(loaded.config, reading, status))
    checks += ignore_checks(loaded.config.ignore_conditions, status)
    checks += [
        Check(
            subject=f"key {name}",
            state="note",
            detail="is set, but has no effect in this version",
            advice="remove it, or keep it for later",
        )
        for name in loaded.dormant_keys_in_use()
    ]
    if as_json:
        echo(json.dumps(_document(checks), indent=2))
    else:
        echo_colored(fitted(render(checks, is_colored=wants_color(ctx)), indent=ADVICE_COLUMN))
        echo(f"\n{_verdict(checks)}")
    if bundle_path is not None:
        _write_bundle(bundle_path, loaded.config, checks, reading, endpoint)
    if any(check.state == "broken" for check in checks):
        sys.exit(EXIT_DEGRADED)


def _agent_status(endpoint: AgentEndpoint | None) -> NodeStatus | None:
    """Return None without an answer, which `check_agent` reports."""
    from esnode.client import AgentRefused, AgentUnreachable, fetch_status

    try:
        return None if endpoint is None else fetch_status(endpoint)
    except AgentUnreachable, AgentRefused:
        return None


def _ignored_conditions(
    config: Config, reading: Reading, status: NodeStatus | None
) -> IgnoredConditions:
    """Combine this command's entries with the agent's, which may come from its environment."""
    entries = config.ignore_conditions
    indices = {gpu.uuid: gpu.index for gpu in reading.gpu.value.gpus} if reading.gpu else {}
    if status is not None:
        entries += tuple(status.get("ignore_conditions", ()))
        # Only the agent knows the UUID of a GPU that is lost.
        indices |= {gpu["uuid"]: int(gpu["gpu"]) for gpu in status.get("gpus", ()) if gpu["gpu"]}
    return IgnoredConditions(
        entries=entries,
        gpu_indices=tuple(indices.items()),
        drained_faults=frozenset() if status is None else drained_faults_of(status),
    )


@contextmanager
def _without_new_files(config: Config) -> Iterator[Config]:
    """Use a temporary simulated machine if this user has none: reading one creates its files."""
    if config.hardware == "auto" or os.access(simulated_hardware_file(config, os.environ), os.R_OK):
        yield config
        return
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        yield replace(config, simulated_hardware_path=os.path.join(folder, "machine.json"))


def _verdict(checks: list[Check]) -> str:
    if broken := [check.subject.strip() for check in checks if check.state == "broken"]:
        return fitted(f"Failed checks: {one_line(', '.join(dict.fromkeys(broken)))}.")
    return "No check failed. The agent runs without the missing sources."


def _check_config(ctx: click.Context) -> Iterator[Check]:
    """Report an invalid file without its errors, which could put private values in a bundle."""
    try:
        read_config(ctx)
    except ConfigError as error:
        detail = f"{len(error.problems)} error(s); defaults replace the unreadable settings"
        yield Check(subject="configuration", state="broken", detail=detail)


def _bundle_path(path: Path) -> Path:
    if os.path.isdir(path):
        path /= time.strftime("esnode-bundle-%Y%m%dT%H%M%SZ.tar.gz", time.gmtime(unix_seconds()))
    if os.path.lexists(path):
        fail(f"--bundle: {path} exists; choose another name", code=EXIT_USAGE)
    if not os.access(path.parent, os.W_OK):
        fail(f"--bundle: cannot write in {path.parent}; choose another directory", code=EXIT_USAGE)
    return path


def _write_bundle(
    path: Path, config: Config, checks: list[Check], reading: Reading, agent: AgentEndpoint | None
) -> None:
    from esnode.cli.bundle.archive import collect, write_archive

    echo("collecting raw readings ...", err=True)
    files = collect(config, _document(checks), reading, agent)
    try:
        write_archive(path, files)
    except OSError as error:
        fail(f"cannot write {path}: {error.strerror}; choose another path", code=EXIT_DEGRADED)
    echo(f"Wrote {path} ({len(files)} redacted files). Review it before sharing.", err=True)


def check_agent(url: str | AgentEndpoint) -> Iterator[Check]:
    """Check that the agent responds, has this version, reads its sources, and drops no series."""
    from esnode.client import AgentRefused, AgentUnreachable, fetch_status

    shown = url if isinstance(url, str) else url.shown
    try:
        document = fetch_status(url)
    except AgentUnreachable:
        yield Check(
            subject="agent",
            state="note",
            detail=f"not reachable at {shown}",
            advice="check `systemctl status esnode`; without that service, run `esnode agent`",
        )
        return
    except AgentRefused as error:
        yield Check(subject="agent", state="broken", detail=str(error))
        return
    version = document["agent_version"]
    if version != __version__:
        detail = f"{shown} runs {version}, this command is {__version__}"
        yield Check(subject="agent", state="note", detail=detail, advice="restart the agent")
    else:
        yield Check(subject="agent", state="ok", detail=f"{shown} answers, version {version}")
    for condition in document.get("conditions", ()):
        traits = KIND_TRAITS.get(condition["kind"])
        if traits is not None and traits.is_agent_fault:
            is_http = condition["kind"] == ConditionKind.HTTP_UNAVAILABLE
            part = "listen address" if is_http else condition["subject"] or condition["kind"]
            yield Check(subject=f"  {part}", state="broken", detail=condition["message"])
        elif condition["kind"] == ConditionKind.FAILED_SOURCE:
            if condition["subject"].startswith("meter "):  # the collectors follow below
                yield Check(
                    subject=f"  {condition['subject']}", state="broken", detail=condition["message"]
                )
        elif condition["kind"] == ConditionKind.RESOURCE_LOW:
            yield Check(
                subject=f"  {condition['subject']}",
                state="broken",
                detail=condition["message"],
                advice="`esnode job cancel JOB` stops a job; `--delete-files` also frees its files",
            )
    yield from _check_agent_sources(document)
    for family, count in document.get("dropped_series", {}).items():
        yield Check(
            subject=f"  {family}",
            state="broken",
            detail=f"{count} series are left out of /metrics",
            advice="raise metrics_series_max, or reduce the cardinality of this metric",
        )


def _check_agent_sources(status: NodeStatus) -> Iterator[Check]:
    """Yield the GPUs and other sources that the running agent cannot read.

    This command's own reading can miss them: it may have other permissions than the agent, and a
    driver may no longer count a GPU that has left the bus.
    """
    down_gpus = [gpu for gpu in status.get("gpus", ()) if gpu["up"] is False]
    sources = [source for source in status.get("sources", ()) if not source.get("is_ignored")]
    for gpu in down_gpus:
        if gpu["uuid"] in ignored_gpus(status):
            continue
        name = gpu["uuid"] if gpu["gpu"] is None else f"GPU {gpu['gpu']}"
        yield Check(subject=f"  {name}", state="broken", detail=f"is down: {gpu['reason']}")
    down_uuids = {gpu["uuid"] for gpu in down_gpus}
    for source in sources:
        if source["state"] in ("failed", "stalled") and source["target"] not in down_uuids:
            name = ":".join(filter(None, (source["collector"], source["target"])))
            yield Check(subject=f"  source {name}", state="broken", detail=source["reason"])


def _check_node_meter(endpoint: AgentEndpoint) -> Iterator[Check]:
    """Report the meter's timing, which only a running agent has had the time to learn."""
    from esnode.client import AgentRefused, AgentUnreachable
    from esnode.client.routes import fetch
    from esnode.views.text.power.node_meter import describe_peak_gain, describe_timing

    try:
        power = fetch(endpoint, NODE_POWER)
    except (AgentUnreachable, AgentRefused) as error:
        yield Check(subject="node meter", state="note", detail=f"unknown: {error}")
        return
    if meter := power.get("node_meter"):
        yield Check(
            subject="node meter",
            state="missing" if meter["problem"] else "note",
            detail=describe_timing(meter),
            advice=describe_peak_gain(meter),
        )


def read_once(config: Config) -> Reading:
    """Run every collector once."""
    from esnode.telemetry.registry import Hardware, make_plan

    hardware = Hardware(config, os.environ)
    collection = CollectorScheduler(clock=monotonic_seconds)

    async def run() -> Reading:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(collection.run, make_plan(config, hardware))
            slowest = max(
                config.collect_deadline, config.ipmi_deadline if config.enable_ipmi else 0
            )
            with trio.move_on_after(slowest + 1.5):
                await until_answered(collection)
            nursery.cancel_scope.cancel()
        return collection.reading()

    reading = trio.run(run)
    hardware.close_programs()
    hardware.release()
    return reading


async def until_answered(collection: CollectorScheduler) -> None:
    """Wait for the first result of every collector and discovered target."""
    await trio.sleep(0.3)
    while not collection.has_answered():  # noqa: ASYNC110
        await trio.sleep(0.05)


def source_checks(reading: Reading, ignored: IgnoredConditions | None = None) -> Iterator[Check]:
    """Yield a check for each collector and for each value that it cannot provide.

    A failure that is `ignored` is only a note.
    """
    ignored = ignored or IgnoredConditions()
    absent = {
        name: sample.value.absent
        for name in PARTS_WITH_ABSENCES
        if (sample := getattr(reading, name)) is not None
    }
    absent |= {f"app:{url}": sample.value.absent for url, sample in reading.apps.items()}
    for status in reading.sources:
        match status.state:
            case "ok":
                elapsed = (status.duration_seconds or 0) * 1000
                yield Check(subject=f"source {status.name}", state="ok", detail=f"{elapsed:.1f} ms")
            case "unavailable":
                yield Check(subject=f"source {status.name}", state="missing", detail=status.reason)
            case "pending":
                yield Check(subject=f"source {status.name}", state="broken", detail="no answer yet")
            case _ if ignored.covers_source(status):
                detail = f"ignored: {status.reason}"
                yield Check(subject=f"source {status.name}", state="note", detail=detail)
            case _:
                yield Check(subject=f"source {status.name}", state="broken", detail=status.reason)
        if status.name == "gpu" and reading.gpu is not None:
            for loss in reading.gpu.value.lost:
                check = _lost_gpu_check(loss)
                yield replace(check, state="note") if ignored.covers_lost_gpu(loss.what) else check
        for absence in absent.get(status.name, ()):
            yield Check(subject=f"  {absence.what}", state="missing", detail=absence.reason)

    for uuid, gpu in reading.gpus.items():
        unread: dict[str, list[str]] = {}
        for absence in gpu.value.absent:
            if absence.is_passing:
                unread.setdefault(absence.reason, []).append(absence.what)
        for reason, names in unread.items():
            detail = f"could not read {', '.join(names)}: {reason}"
            yield Check(subject=f"  {uuid}", state="missing", detail=detail)
        fields = ", ".join(absence.what for absence in gpu.value.absent if not absence.is_passing)
        if fields:
            detail = f"not supported by this GPU or driver: {fields} (reasons: /status)"
            yield Check(subject=f"  {uuid}", state="note", detail=detail)
    for name in reading.disabled:
        detail = "turned off by the configuration"
        yield Check(subject=f"source {name}", state="note", detail=detail)


def _lost_gpu_check(loss: Absence) -> Check:
    """Report a GPU that the driver counts but cannot open. It has no source of its own."""
    return Check(
        subject=f"  GPU {loss.what.removeprefix('gpu:')}",
        state="broken",
        detail=f"is down: {loss.reason}",
        advice="look for the cause in the kernel log (dmesg), then reset the GPU or reboot",
    )


def _document(checks: list[Check]) -> dict[str, object]:
    return {
        "schema": "esnode.diagnostics/1",
        "agent_version": __version__,
        "checks": [
            {
                "subject": check.subject.strip(),
                "state": check.state,
                "detail": check.detail,
                "advice": check.advice,
            }
            for check in checks
        ],
    }


def render(checks: list[Check], *, is_colored: bool) -> str:
    """Render the checks, each followed by its advice."""
    lines = []
    rows = [[check.state.upper(), check.subject, check.detail] for check in checks]
    _, *row_lines = table(["", "", ""], rows, widest={1: SUBJECT_COLUMNS}).splitlines()
    for check, line in zip(checks, row_lines, strict=True):
        lines.append(click.style(line, fg=COLORS[check.state]) if is_colored else line)
        if check.advice:
            lines.append(f"{'':{ADVICE_COLUMN}}-> {one_line(check.advice)}")
    return "\n".join(lines)
