"""`esnode cluster drain` and `undrain`.

A drain is a record in the operator log, so the node need not be reachable when it is requested.
"""

import shlex
from collections.abc import Iterable
from dataclasses import replace
from itertools import product
from typing import TYPE_CHECKING

import click

from esnode.base.inputs.ranges import expand_names
from esnode.cli.cluster.admission import with_signing_options
from esnode.cli.shared.context import EXIT_DEGRADED
from esnode.cli.shared.durations import seconds_of
from esnode.cli.shared.options import control_endpoint, exits_on_error, note
from esnode.cli.shared.plans import apply_plan, open_operator

if TYPE_CHECKING:
    from esnode.sdk.base.plan import Plan

FOLLOW_SECONDS = 1.0

_accepts_yes = click.option(
    "--yes", is_flag=True, expose_value=False, help="No effect: this command never prompts."
)
_with_gpus = click.option(
    "--gpu",
    "gpus",
    multiple=True,
    metavar="INDEX|UUID",
    help="Only this GPU of the node. Repeat it for several.",
)


@click.command()
@click.argument("node", required=False)
@_with_gpus
@click.option("--dry-run", is_flag=True, help="Show where jobs would go and what blocks the drain.")
@click.option("--reason", default="", metavar="TEXT", help="Recorded in the operator log.")
@click.option(
    "--wait",
    default="60s",
    show_default=True,
    metavar="TIME",
    help="How long to wait for the node to empty; 0s returns at once.",
)
@_accepts_yes
@with_signing_options
@click.pass_context
@exits_on_error
def drain(
    ctx: click.Context,
    /,
    node: str | None,
    reason: str,
    wait: str,
    as_json: bool,
    dry_run: bool = False,
    gpus: tuple[str, ...] = (),
    **keys: str | None,
) -> None:
    """Migrate all jobs off NODE and keep new jobs away until `undrain`.

    Jobs that can checkpoint or restart move to other nodes, one at a time. Other jobs stay until
    they finish, and the reason is printed. No job is killed. NODE may be a host list.
    Stopped and failed jobs stay, and are named with their backups. Resume a job to move it.

    With --gpu, only that GPU is closed, and its jobs may also restart on the node's other GPUs.
    It is still monitored and capped. Slurm and Kubernetes keep using it.

    --dry-run changes nothing and needs no operator key. Without NODE it checks every node.

    \b
      esnode cluster drain --dry-run           which nodes can be unplugged?
      esnode cluster drain gpu-07 --reason "new power supply"
      esnode cluster drain 'gpu-[01-04]'
      esnode cluster drain gpu-07 --gpu 2 --reason "memory errors"

    Exit codes: 0 the node or GPU is empty (or would be, or --wait 0s), 1 jobs or other GPU
    processes remain, or a scheduler still uses the GPU, 2 usage error.
    """
    if gpus and node is None:
        raise click.UsageError("Name the NODE that has the GPU.")
    if dry_run:
        from esnode.cli.cluster.drain_plan import preview_drain

        endpoint = control_endpoint(ctx, keys["socket_path"])
        can_empty = preview_drain(endpoint, node, gpus, as_json=as_json)
        ctx.exit(0 if can_empty else EXIT_DEGRADED)
    if node is None:
        raise click.UsageError("Name the NODE to drain, or use --dry-run to check every node.")
    wait_seconds = seconds_of("--wait", wait)  # reject a bad value before the drain is signed
    operator = open_operator(ctx, keys)
    plans = [
        operator.plan_drain(name, reason=reason, gpu=gpu) for name, gpu in _targets(node, gpus)
    ]
    first, *others = {plan.statement: plan for plan in plans}.values()  # an index and its UUID
    name = node if others else first.node["name"]
    undo = shlex.join(["esnode", "cluster", "undrain", name, *(f"--gpu={gpu}" for gpu in gpus)])
    _note_warnings((first, *others))
    is_drained = apply_plan(
        operator,
        replace(first, others=tuple(others)),
        wait_seconds=wait_seconds,
        as_json=as_json,
        poll_seconds=FOLLOW_SECONDS,
        on_interrupt=f"{name} is still draining; follow it with `esnode migrations` on that node, "
        f"or cancel with `{undo}`",
        is_timeout_an_error=False,
    )
    if not is_drained:
        ctx.exit(EXIT_DEGRADED)


@click.command()
@click.argument("node")
@_with_gpus
@_accepts_yes
@with_signing_options
@click.pass_context
@exits_on_error
def undrain(
    ctx: click.Context, /, node: str, as_json: bool, gpus: tuple[str, ...] = (), **keys: str | None
) -> None:
    """Allow NODE, or a host list, to run jobs again. Migrated jobs do not move back.

    A drained GPU needs its own undrain, with --gpu. That names the faults that the GPU still has.

    \b
      esnode cluster undrain gpu-07
      esnode cluster undrain gpu-07 --gpu 2
    """
    operator = open_operator(ctx, keys)
    # Plan for every node first, so that an unknown name changes nothing.
    plans = [operator.plan_undrain(name, gpu=gpu) for name, gpu in _targets(node, gpus)]
    for plan in plans:
        apply_plan(operator, plan, as_json=as_json)
    _note_warnings(plans)


def _targets(node: str, gpus: tuple[str, ...]) -> list[tuple[str, str | None]]:
    """Return each node of a host list with each GPU, or with None for the whole node."""
    return list(dict.fromkeys(product(expand_names([node]), gpus or [None])))


def _note_warnings(plans: Iterable[Plan]) -> None:
    for plan in plans:
        for warning in plan.warnings:
            note(f"warning: {warning}")
