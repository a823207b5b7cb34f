"""Runs all probes concurrently and builds the overview document."""

import socket
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from esnode.base.clock import unix_seconds
from esnode.base.times import utc_text
from esnode.model.documents.overview import NodeOverview, OverviewSections
from esnode.views.overview import disks, engines, gpus, logs, peers, service
from esnode.views.overview.deadline import ProbeFailed, Probes
from esnode.views.overview.model import SCHEMA, Engine, Finding, Gpu, Section, Target


def gather(target: Target, probes: Probes) -> NodeOverview:
    """Read the machine. Pass the same `probes` to repeated calls."""
    probes.begin_round()
    checks = (
        probes.start("systemctl", partial(service.read_unit, target)),
        probes.start("agent", partial(service.read_process, target)),
        probes.start("/healthz", partial(service.read_health, target)),
        probes.start("host", service.read_host),
    )
    nvidia = probes.start("nvidia-smi", gpus.read_nvidia)
    models = probes.start("nvidia-smi processes", gpus.read_nvidia_models)
    warnings = probes.start("log", partial(logs.read_warnings, target))
    dials = probes.start("peers", partial(peers.start_peers, target, probes))
    space = probes.start("disks", partial(disks.start_disks, target, probes))
    other_gpus = probes.start("GPU driver", partial(gpus.read_others, target))
    jobs = probes.start("state files", partial(engines.read_engines, target))
    # The probes of peers and disks start further probes, and return a function that waits for them.
    sections: dict[str, Section[Any]] = {
        "agent": _merged(*checks),
        "peers": _merged(lambda: dials()()),
        "gpus": _merged(lambda: _with_models(nvidia(), models), other_gpus),
        "engines": _merged(jobs),
        "disks": _merged(lambda: space()()),
        "warnings": _merged(warnings),
    }
    _name_jobs(sections["gpus"].rows, sections["engines"].rows)
    levels = {
        finding.level
        for section in sections.values()
        for finding in (*section.rows, *section.notes)
    }
    tables: OverviewSections = msgspec.to_builtins(sections, str_keys=True)
    return {
        "schema": SCHEMA,
        "hostname": socket.gethostname(),
        "generated_at": utc_text(unix_seconds()),
        "needs_attention": not levels <= {"ok", "info"},
        **tables,
    }


def _merged[F: Finding](*results: Callable[[], Section[F]]) -> Section[F]:
    """Wait for each result and join them into one section. A failed probe becomes a note."""
    merged: Section[F] = Section()
    for result in results:
        try:
            section = result()
        except ProbeFailed as failed:
            section = Section(notes=[failed.note])
        merged.rows += section.rows
        merged.notes += section.notes
    return merged


def _with_models(
    section: Section[Gpu], models: Callable[[], dict[str, dict[int, str]]]
) -> Section[Gpu]:
    """Add the models on each GPU to its row, or a note if that probe failed."""
    try:
        for gpu in section.rows:
            gpu.models = models().get(gpu.uuid, {})
    except ProbeFailed as failed:
        section.notes.append(failed.note)
    return section


def _name_jobs(devices: list[Gpu], jobs: list[Engine]) -> None:
    """Add the jobs that hold each GPU, including those that have not opened it yet."""
    for gpu in devices:
        for job in jobs:
            if job.state != "gone" and gpu.uuid in job.gpus:
                gpu.models = {**(gpu.models or {}), job.pid: job.model or job.name}
