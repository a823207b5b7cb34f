"""Runs `storage_probe` on a job's shared checkpoint directory.

Before a migration, the two nodes must prove that they share the directory. The source creates a
*marker*, an empty file with a random name, and the destination looks for it. `storage_probe` does
both in a separate process, with the permissions of the job's user.
"""

import json
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import trio

from esnode.jobs.migration.checkpoints.errors import (
    CheckpointRefused,
    escape_name,
    translate_os_errors,
)
from esnode.jobs.model.job import Owner
from esnode.jobs.model.spec import JobSpec

PROGRAM = Path(__file__).with_name("storage_probe.py")
EXIT_SECONDS = 2.0
REPLY_BYTES_MAX = 256 * 1024


class RecentFile(msgspec.Struct, frozen=True):
    """A file that changed while the job was on this node."""

    name: str
    size_bytes: int
    modified_nanoseconds: int
    is_outside: bool
    """Behind a link or a mount point, so the marker proves nothing about the file."""


class ProbeReply(msgspec.Struct, frozen=True):
    """The output of `storage_probe`."""

    error: str = ""
    files: tuple[RecentFile, ...] = ()
    differing: tuple[str, ...] = ()


def shared_directory(spec: JobSpec) -> str:
    """Return the absolute path of a shared checkpoint directory."""
    return str(Path(spec.workdir or "/") / spec.checkpoint_path)


@asynccontextmanager
async def probe(
    spec: JobSpec, owner: Owner, timeout_seconds: float, **arguments: object
) -> AsyncIterator[ProbeReply]:
    """Yield the probe's reply. A marker exists until the block ends. Raises `CheckpointRefused`."""
    directory = shared_directory(spec)
    request = {
        "directory": directory,
        "uid": owner.uid,
        "gid": owner.gid,
        "groups": owner.groups or [owner.gid],
        **arguments,
    }
    with translate_os_errors(sys.executable):
        process = await trio.lowlevel.open_process(
            [sys.executable, "-I", "-S", "-X", "utf8", str(PROGRAM)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            cwd="/",
            env={name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ},
        )
    try:
        reply = ProbeReply(error=f"did not respond within {timeout_seconds:g} s; check its mount")
        with trio.move_on_after(timeout_seconds):
            reply = await _exchange(process, request)
        if reply.error:
            raise CheckpointRefused(f"checkpoint directory {escape_name(directory)} {reply.error}")
        yield reply
    finally:
        await _close(process)


async def _exchange(process: trio.Process, request: dict[str, object]) -> ProbeReply:
    assert process.stdio is not None
    output = b""
    try:
        await process.stdio.send_all(json.dumps(request).encode() + b"\n")
        async for data in process.stdio:
            output += data
            if output.endswith(b"\n") or len(output) > REPLY_BYTES_MAX:
                break
        return msgspec.json.decode(output, type=ProbeReply)
    except trio.BrokenResourceError, msgspec.DecodeError:
        return ProbeReply(error="was not checked, because the checking process failed; try again")


async def _close(process: trio.Process) -> None:
    """End the probe, without waiting for a hung file system."""
    assert process.stdio is not None
    with trio.CancelScope(deadline=trio.current_time() + EXIT_SECONDS, shield=True):
        await process.stdio.aclose()
        await process.wait()
    process.kill()
