"""Lists model servers and other jobs from their supervisors' state files.

A job's *supervisor* is the process that runs it, and outlives the agent. The overview calls every
job an *engine*, after the inference engines that most of them are.
"""

import json
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NotRequired, TypedDict

from esnode.base.clock import boottime_seconds
from esnode.drivers.simulated.clocks import read_host_boot_id
from esnode.jobs.process.launch import (
    PARSE_ERRORS,
    StateUnreadable,
    SupervisorState,
    launch_file,
    read_state,
)
from esnode.jobs.process.processes import is_alive
from esnode.views.overview.command_lines import engine_of, model_of, option_of, weights_of
from esnode.views.overview.gpus import simulated_driver
from esnode.views.overview.model import Engine, Note, Section, Target

_UNREADABLE = (OSError, StateUnreadable, *PARSE_ERRORS)


class _Launch(TypedDict):
    """What the overview reads of a job's launch file."""

    job: str
    name: str
    argv: list[str]
    environment: dict[str, str]
    workdir: str
    gpus: NotRequired[list[str]]


def read_engines(target: Target) -> Section[Engine]:
    """List the jobs that have not ended, marking those whose process is gone."""
    simulated = simulated_driver(target)
    boot_ids = {read_host_boot_id(), *([simulated.boot_id()] if simulated else [])}
    section: Section[Engine] = Section()
    for folder in _job_folders(target):
        try:
            if active := _read_active(folder):
                state, launch = active
                section.rows.append(_engine(state, launch, boot_ids))
        except _UNREADABLE as error:
            section.notes.append(Note(f"Cannot read job {folder.name}: {error}", level="warning"))
    return section


def job_paths(target: Target) -> Iterator[tuple[str, Path]]:
    """Yield the use and path of active jobs' weights and working directories."""
    for folder in _job_folders(target):
        with suppress(*_UNREADABLE):  # `read_engines` reports the error
            if active := _read_active(folder):
                _, launch = active
                for path in (weights_of(launch["argv"]), launch["environment"].get("HF_HOME")):
                    if path and os.path.isabs(path):
                        yield "weights", Path(path)
                if not Path(launch["workdir"]).is_relative_to(folder):
                    yield "checkpoints", Path(launch["workdir"])


def _job_folders(target: Target) -> list[Path]:
    try:
        return sorted(path for path in (target.state_dir / "jobs").iterdir() if path.is_dir())
    except FileNotFoundError:
        return []


def _read_active(folder: Path) -> tuple[SupervisorState, _Launch] | None:
    """Return a job's supervisor state and launch request; None if the job is not active."""
    state = read_state(folder)
    if state is None or state.phase == "ended":
        return None
    return state, json.loads((folder / launch_file(state.epoch)).read_bytes())


def _engine(state: SupervisorState, launch: _Launch, boot_ids: set[str]) -> Engine:
    process = state.main if state.main and state.phase == "running" else state.supervisor
    is_running = process.boot_id in boot_ids and is_alive(process.pid, process.start_ticks)
    started = process.start_ticks / os.sysconf("SC_CLK_TCK")
    argv = launch["argv"]
    environment = launch["environment"]
    gpus = ",".join(environment.get(f"{api}_VISIBLE_DEVICES", "") for api in ("CUDA", "ROCR"))
    return Engine(
        job=launch["job"],
        name=launch["name"],
        engine=engine_of(argv),
        model=model_of(argv),
        port=option_of(argv, "--port"),
        gpus=launch.get("gpus") or list(filter(None, gpus.split(","))),  # 0.1.0 lists no GPUs
        pid=process.pid,
        state=state.phase if is_running else "gone",
        uptime_seconds=round(max(0, boottime_seconds() - started)) if is_running else None,
        level="ok" if is_running else "critical",
    )
