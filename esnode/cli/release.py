"""`esnode release`: have the agent let go of the GPUs, so that their driver can be unloaded.

Its own file because scripts rest on its exit code: 0 says that no GPU is open in the agent.
"""

import json
from typing import Any

import click

from esnode.cli.cluster.status import seconds_of
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail
from esnode.cli.shared.options import control_door, tells_errors_in_one_line, with_socket
from esnode.cli.shared.text import say

PATH = "/v1/control/gpus"
SCHEMA = "esnode.gpus_held/1"
CLOSE_SECONDS = 15.0
"""The agent gives GPUs and its disk 5 s together."""


@click.command()
@click.option("--for", "span", metavar="TIME", help="Take them up again after this time.")
@click.option("--resume", "is_resuming", is_flag=True, help="Take them up again now.")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.gpus_held/1).")
@with_socket
@click.pass_context
@tells_errors_in_one_line
def release(
    ctx: click.Context,
    socket_path: str | None,
    span: str | None,
    *,
    is_resuming: bool,
    as_json: bool,
) -> None:
    """Let go of every GPU, so that the NVIDIA driver can be unloaded or a GPU unbound.

    The agent closes the driver's library and every /dev/nvidia* that it has open, and stays away
    until the time is over, or until --resume. Then it finds the GPUs again by itself, with a new
    driver too. Everything else goes on. Meanwhile GPUs show as down, no job gets one, and nothing
    is known to hold this machine's power: its rack says so.

    \b
      esnode release --for 10m && modprobe -r nvidia_uvm nvidia
      esnode release --resume

    Exit codes: 0 let go (or taken up), 1 a GPU is still open in the agent, 2 wrong usage, 3 agent
    not reachable, 4 not allowed.
    """
    from esnode.client import ask

    if is_resuming and span is not None:
        fail("either --for or --resume", code=EXIT_USAGE)
    order = {} if span is None else {"seconds": seconds_of("--for", span)}
    verb = "resume" if is_resuming else "release"
    door = control_door(ctx, socket_path)
    document = ask(
        door, f"{PATH}/{verb}", schema=SCHEMA, order=order, timeout_seconds=CLOSE_SECONDS
    )
    document |= others_than(document["pid"])
    if as_json:
        say(json.dumps(document))
    else:
        for line in ["the agent takes the GPUs up again"] if is_resuming else lines(document):
            say(line)
    if not is_resuming and not document["is_released"]:
        ctx.exit(EXIT_DEGRADED)


def others_than(agent: int) -> dict[str, Any]:
    """Who else has GPUs open: asked from here, as whoever unloads a driver may see them all."""
    from esnode.drivers.device_files import find_holders

    holders = find_holders(agent)
    return {
        "others": [
            {"pid": one.pid, "name": one.name, "files": list(one.files)} for one in holders.found
        ],
        "unseen_processes": holders.unseen_count,
    }


def lines(document: dict[str, Any]) -> list[str]:
    """What came of a release, for people."""
    left = document["left_seconds"]
    until = "until `esnode release --resume`" if left is None else f"for {_word_seconds(left)}"
    if document["is_released"]:
        told = [f"let go: the agent has no GPU open, {until}"]
    else:
        told = [
            f"NOT let go yet: the agent still has {', '.join(document['open_files'])} open",
            "a call to the driver has not come back; the agent closes them when it does",
        ]
    if document["trouble"]:
        told.append(f"an agent that is started anew will not know of it: {document['trouble']}")
    if document["others"]:
        told.append("others have GPUs open, so the driver cannot be unloaded yet:")
        told += [f"  pid {one['pid']:<8} {one['name']}" for one in document["others"]]
    if document["unseen_processes"]:
        count = document["unseen_processes"]
        told.append(f"processes that could not be looked into, and may have some open: {count}")
    return told


def _word_seconds(seconds: float) -> str:
    minutes = round(seconds / 60)
    return f"{minutes} min" if minutes >= 2 else f"{seconds:.0f} s"
