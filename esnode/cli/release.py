"""`esnode release`. Exit code 0 guarantees that the agent has no GPU open.

The JSON key `trouble` says why the release could not be persisted, and is empty if it was.
"""

import json
from typing import TypedDict

import click

from esnode.base.text import duration
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.options import control_endpoint, exits_on_error, with_socket
from esnode.cli.shared.text import echo
from esnode.model.documents.control import GpuAccess
from esnode.model.routes.node import RELEASE_GPUS, RESUME_GPUS

PATH = "/v1/control/gpus"
CLOSE_SECONDS = 15.0
"""The agent itself allows 5 s for closing the GPUs and persisting the release."""


class _Holder(TypedDict):
    pid: int
    name: str
    files: list[str]


class _Holders(TypedDict):
    """The other processes that have GPUs open; null if the agent is on another machine."""

    others: list[_Holder] | None
    unseen_processes: int | None


class _Output(GpuAccess, _Holders):
    pass


@click.command()
@click.option("--for", "span", metavar="TIME", help="Reopen the GPUs after this time.")
@click.option("--resume", "is_resuming", is_flag=True, help="Reopen the GPUs now.")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.gpus_held/1).")
@with_socket
@click.pass_context
@exits_on_error
def release(
    ctx: click.Context,
    socket_path: str | None,
    span: str | None,
    *,
    is_resuming: bool,
    as_json: bool,
) -> None:
    """Close all GPUs in the agent, so that the NVIDIA driver can be unloaded or a GPU unbound.

    The agent closes NVML and every /dev/nvidia* file until --for expires or --resume is run, then
    rediscovers the GPUs, even with a new driver. Meanwhile GPUs are reported as down, no job is
    assigned one, and the rack reports this node's power cap as not enforced. Other collectors keep
    running. Only root and the group esnode may do this; to free a job's GPUs, cancel the job.

    \b
      esnode release --for 10m && modprobe -r nvidia_uvm nvidia
      esnode release --resume

    Exit codes: 0 released or resumed, 1 a GPU is still open in the agent, 2 usage error, 3 agent
    unreachable, 4 permission denied.
    """
    from esnode.client.routes import fetch

    if is_resuming and span is not None:
        fail("pass either --for or --resume", code=EXIT_USAGE)
    body = {} if span is None else {"seconds": seconds_of("--for", span)}
    route = RESUME_GPUS if is_resuming else RELEASE_GPUS
    endpoint = control_endpoint(ctx, socket_path)
    access = fetch(endpoint, route, body=body, timeout_seconds=CLOSE_SECONDS)
    if endpoint.relay is None:
        document: _Output = {**access, **other_gpu_holders(access["pid"])}
    else:
        document = {**access, "others": None, "unseen_processes": None}
        if not is_resuming:
            echo("note: to list other processes with open GPUs, run this on the node", err=True)
    if as_json:
        echo(json.dumps(document))
    else:
        for line in ["the agent is reopening the GPUs"] if is_resuming else lines(document):
            echo(line)
    if not is_resuming and not document["is_released"]:
        ctx.exit(EXIT_DEGRADED)


def other_gpu_holders(agent: int) -> _Holders:
    """List other processes with open GPUs. The caller can usually see more than the agent.

    `agent` is the agent's process ID.
    """
    from esnode.drivers.device_files import find_holders

    holders = find_holders(agent)
    return {
        "others": [
            {"pid": holder.pid, "name": holder.name, "files": list(holder.files)}
            for holder in holders.found
        ],
        "unseen_processes": holders.unseen_count,
    }


def lines(document: _Output) -> list[str]:
    """Format the result of a release."""
    left = document["left_seconds"]
    until = "until `esnode release --resume`" if left is None else f"for {duration(left)}"
    if document["is_released"]:
        output = [f"released: the agent has no GPU open, {until}"]
    else:
        output = [
            f"NOT released yet: the agent still has {', '.join(document['open_files'])} open",
            "a driver call is blocked; the agent closes the files when it returns",
        ]
    if document["trouble"]:
        output.append(f"the release will not survive an agent restart: {document['trouble']}")
    if document["others"]:
        output.append("other processes have GPUs open, so the driver cannot be unloaded yet:")
        output += [f"  pid {other['pid']:<8} {other['name']}" for other in document["others"]]
    if document["unseen_processes"]:
        count = document["unseen_processes"]
        output.append(f"processes that could not be inspected and may have GPUs open: {count}")
    return output
