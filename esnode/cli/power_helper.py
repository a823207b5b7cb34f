"""`esnode power-helper`: the root process that writes power limits for an unprivileged agent."""

import contextlib
import os
import socket
from pathlib import Path

import click

from cluster.base.structs import replace
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_USAGE, fail, read_valid_part
from esnode.cli.shared.options import as_owner_of
from esnode.cli.shared.remote import require_local_option
from esnode.config.load import state_directory

_LISTEN_DESCRIPTOR = 3
"""Source: sd_listen_fds(3)."""


@click.command("power-helper")
@click.option(
    "--journal-dir",
    default="/var/lib/esnode-power",
    show_default=True,
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory for the journal of limit changes.",
)
@click.pass_context
def power_helper(ctx: click.Context, journal_dir: Path) -> None:
    """Write power limits for an agent that runs without root.

    systemd starts this command when the agent connects to esnode-power.socket. With simulated
    hardware, the helper acts as the owner of the state directory and keeps its journal there.

    \b
    esnode power-helper --journal-dir /var/lib/esnode-power
    """
    from esnode.power.enforce.setter.helper import serve_helper
    from esnode.power.enforce.setter.local import make_local_setter
    from esnode.telemetry.registry import Hardware

    if (os.environ.get("LISTEN_PID"), os.environ.get("LISTEN_FDS")) != (str(os.getpid()), "1"):
        fail(
            "the power helper needs socket activation; run `systemctl start esnode-power.socket`",
            code=EXIT_USAGE,
        )
    require_local_option(ctx, "is a service of the node")
    # The agent reports a mistake in the configuration, and still needs its limits written.
    config = read_valid_part(ctx).config
    state = state_directory(config, os.environ)
    # The default directory depends on the user, who may change below.
    config = replace(config, state_dir=str(state))
    hardware = Hardware(config, os.environ)
    hardware.access.is_wanted = True  # the agent applies enable_gpu, which it can reload
    with contextlib.ExitStack() as stack:
        if hardware.is_simulated:  # its files are shared with the agent
            stack.enter_context(as_owner_of(state))
            journal_dir = state / "power-helper"
        try:
            journal_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            fail(f"cannot create {journal_dir}: {error.strerror}", code=EXIT_DEGRADED)
        listener = stack.enter_context(socket.socket(fileno=_LISTEN_DESCRIPTOR))
        listener.setblocking(True)
        serve_helper(listener, make_local_setter(config, hardware, journal_dir), hardware.release)
