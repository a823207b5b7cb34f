"""Persists job usage across agent restarts. Best effort: write errors never affect a job."""

import contextlib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import trio

from cluster.base.files import CredentialsError, replace_file
from esnode.base.decoding import parse_object
from esnode.base.thread_pools import thread_pool
from esnode.jobs.inventory.metering import JobMeter
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job

KEEP_SECONDS = 10.0
NAME = "use.json"
"""In a job's folder."""


async def persist_usage(
    meter: JobMeter, live: Callable[[], tuple[Job, ...]], folder_of: Callable[[JobId], Path]
) -> None:
    """Periodically persist the usage of running jobs until cancelled."""
    while True:
        await trio.sleep(KEEP_SECONDS)
        for job in live():
            usage = meter.kept(job)
            if usage is not None:
                path = folder_of(job.id) / NAME
                await trio.to_thread.run_sync(
                    _write, path, usage, abandon_on_cancel=True, limiter=thread_pool(__name__)
                )


async def load_usage(folder: Path) -> dict[str, Any] | None:
    """Load a job's persisted usage, if any."""
    return await trio.to_thread.run_sync(
        _read, folder / NAME, abandon_on_cancel=True, limiter=thread_pool(__name__)
    )


def _write(path: Path, usage: dict[str, Any]) -> None:
    with contextlib.suppress(CredentialsError):
        replace_file(path, json.dumps(usage).encode())


def _read(path: Path) -> dict[str, Any] | None:
    try:
        return parse_object(path.read_bytes(), ValueError)
    except OSError, ValueError:
        return None
