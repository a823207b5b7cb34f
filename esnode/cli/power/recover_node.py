"""`esnode cluster recover`.

Each step reads the current state and skips what is done, so the command can be repeated.
"""

import json
import time
from collections.abc import Sequence
from typing import Any

import click

from cluster.base.ids import NodeId, parse_node_name
from cluster.base.structs import dataclass
from cluster.identity.operator_records import NameForgotten, NodeRemoved, OpaqueCommand
from cluster.rack.migration.commands import TEXT_CHARACTERS_MAX, Reclaim, encode_workload_command
from esnode.cli.cluster.admission import OperatorSession, operator_session
from esnode.cli.cluster.status import seconds_of
from esnode.cli.power.client import PowerContext, exits_on_rejection, fetch_power_context
from esnode.cli.power.recover_missing import missing_jobs
from esnode.cli.power.recovery import PowerRecovery, plan_power_recovery, recover_power
from esnode.cli.shared.context import EXIT_DEGRADED, EXIT_UNREACHABLE, EXIT_USAGE, fail
from esnode.cli.shared.interrupts import message_on_interrupt
from esnode.cli.shared.node_lookup import PREFIX_DIGITS_MIN
from esnode.cli.shared.options import (
    confirm,
    exits_on_error,
    note,
    with_operator_folder,
    with_socket,
    with_yes,
)
from esnode.cli.shared.text import echo, one_line
from esnode.client import AgentRefused, request_document
from esnode.inputs.names import fold_name
from esnode.power.admin.errors import PowerCommandError
from esnode.power.admin.inventory import InventoryNode
from esnode.power.admin.node_lookup import find_machine
from esnode.runtime.clock import monotonic_seconds

_SCHEMA = "esnode.recovery/1"
_REQUEST_SECONDS = 120.0
_POLL_SECONDS = 0.5
_RESUMES = {
    "checkpoint": "resume on {to} from its checkpoint",
    "start": "restart on {to}, which sees no checkpoint on shared storage",
    "interrupted": "keep on {to} as interrupted: it is not idempotent and may have run. To run it "
    "again: esnode job resume --restart {id}",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class _Node:
    """A current or former member."""

    id: str
    name: str
    serial: str | None = None
    """None once the node is removed."""
    is_responding: bool = False

    @property
    def label(self) -> str:
        return f"{self.name} ({self.id[:8]})"


@click.command()
@click.argument("nodes", nargs=-1, required=True, metavar="NODE...")
@click.option("--powered-off", is_flag=True, help="Confirm that NODE is powered off.")
@click.option(
    "--replace-with",
    metavar="NEW",
    help="Node that takes the power slot; default: a new node with the same name.",
)
@click.option(
    "--also-off",
    multiple=True,
    metavar="OTHER",
    help="Confirm that OTHER is powered off too, but keep it as a member. Repeatable.",
)
@click.option("--evidence", default="", metavar="TEXT", help="How you verified it; logged.")
@click.option("--dry-run", is_flag=True, help="Preview only; change nothing.")
@click.option(
    "--timeout", default="60s", show_default=True, metavar="TIME", help="Limit for each step."
)
@click.option("--json", "as_json", is_flag=True, help=f"As JSON ({_SCHEMA}).")
@with_socket
@with_operator_folder
@with_yes
@click.pass_context
@exits_on_error
@exits_on_rejection
def recover(
    ctx: click.Context,
    /,
    *,
    nodes: tuple[str, ...],
    powered_off: bool,
    replace_with: str | None,
    also_off: tuple[str, ...],
    evidence: str,
    dry_run: bool,
    timeout: str,
    as_json: bool,
    is_sure: bool,
    **keys: str | None,
) -> None:
    """Free the watts and the name of a dead NODE, and resume its jobs on other nodes.

    An unreachable node may still draw power and run its jobs. Verify at its BMC or outlet that it
    is off. NODE is a name or an ID; of two machines with one name, the unreachable one is meant.
    The command works on any node, shows a preview, and can be repeated after an interruption.

    \b
    esnode cluster recover gpu-07 --dry-run
    esnode cluster recover gpu-07 --powered-off --evidence "outlet 7 switched off"
    esnode cluster recover gpu-07 --powered-off --replace-with gpu-17

    Exit codes: 0 recovered, 1 a job or the watts were not recovered, 2 usage error, 3 agent
    unreachable, 4 permission denied.
    """
    timeout_seconds = seconds_of("--timeout", timeout)
    _check_options(nodes, replace_with, evidence, is_confirmed=powered_off or dry_run)
    session = operator_session(ctx, keys["operator_dir"], keys["cluster_name"], keys["socket_path"])
    if not dry_run:  # a key for one rack could free the watts, but not remove the node
        session.require_operator()
    known = _known_nodes(_fetch_plan(session, ()), fetch_power_context(session))
    dead = list(dict.fromkeys(_find_dead(known, text) for text in nodes))
    off = {node.id for node in (*dead, *(_find_dead(known, text) for text in also_off))}
    context = _wait_until_failed(session, off, timeout_seconds)
    plan = _fetch_plan(session, dead)
    _check_silent(plan, off)
    power = {
        node: plan_power_recovery(
            session,
            context,
            NodeId.parse(node.id),
            _replacement(context, node, replace_with),
            off={NodeId.parse(node_id) for node_id in off},
        )
        for node in dead
    }
    lost = missing_jobs(session, [node.id for node in dead if node.serial], plan, off)
    echo(_preview(known, power, plan["jobs"], lost), err=as_json or not dry_run)
    jobs = [job | {"is_recovered": False} for job in plan["jobs"]]
    errors = [step.error for steps in power.values() for step in steps if step.error]
    if not dry_run:
        names = ", ".join(node.label for node in known if node.id in off)
        confirm(f"Confirm that {names} is powered off, and recover?", is_sure=is_sure)
        with message_on_interrupt("the recovery is incomplete; run the command again"):
            _sign_reclaims(session, dead, off, evidence, shown=jobs)
            errors = recover_power(
                session,
                [step for steps in power.values() for step in steps],
                evidence,
                timeout_seconds,
            )
            _remove(session, dead, context)
            _wait_for_jobs(session, jobs, timeout_seconds)
    if as_json:
        described = [
            {"id": node.id, "name": node.name, "missing_jobs": lost.get(node.id)} for node in dead
        ]
        document = {"nodes": described, "jobs": jobs, "power_errors": errors}
        echo(json.dumps({"schema": _SCHEMA, "is_dry_run": dry_run, **document}, indent=2))
    elif not dry_run:
        echo(_outcome(dead, jobs, errors, lost))
    if (
        errors
        or lost
        or not all(job["to_node"] if dry_run else job["is_recovered"] for job in jobs)
    ):
        ctx.exit(EXIT_DEGRADED)


def _check_options(
    nodes: Sequence[str], replace_with: str | None, evidence: str, *, is_confirmed: bool
) -> None:
    if not is_confirmed:
        fail(
            f"{', '.join(nodes)} may draw power and run jobs even if it is unreachable. Verify at "
            "its BMC or outlet that it is off, then pass --powered-off",
            code=EXIT_USAGE,
        )
    if replace_with is not None and len(nodes) > 1:
        fail("--replace-with takes one NODE; pass the others with --also-off", code=EXIT_USAGE)
    if len(evidence) > TEXT_CHARACTERS_MAX or not evidence.isprintable():
        fail(
            f"--evidence must be one line of at most {TEXT_CHARACTERS_MAX} characters",
            code=EXIT_USAGE,
        )


def _fetch_plan(session: OperatorSession, dead: Sequence[_Node]) -> dict[str, Any]:
    try:
        return request_document(
            session.endpoint,
            f"/v1/cluster/recovery-plan?nodes={','.join(node.id for node in dead)}",
            schema="esnode.recovery_plan/",
            timeout_seconds=_REQUEST_SECONDS,
        )
    except AgentRefused as error:
        if error.status == 404 and not error.code:
            fail(
                f"the agent at {session.endpoint.shown} is too old to recover a node: update it",
                code=EXIT_UNREACHABLE,
            )
        raise


def _known_nodes(plan: dict[str, Any], context: PowerContext) -> list[_Node]:
    """Return the removed nodes that left a trace, oldest first, then the members."""
    names: dict[str, str] = {}
    for config in context.domain_configs.values():
        names |= {node_id.hex(): node_id.short for node_id in config.holders}
    for signed in context.said.log.records:
        if isinstance(statement := signed.record.statement, NodeRemoved):
            names[statement.node_id.hex()] = statement.node_id.short
    names |= plan["names"]
    names |= {node_id.hex(): name for name, node_id in context.said.log.forgotten}
    names |= {node.node_id.hex(): node.name for node in context.machines}
    members = {
        member["id"]: _Node(
            id=member["id"],
            name=member["name"],
            serial=member["serial"],
            is_responding=member["is_responding"],
        )
        for member in plan["members"]
    }
    removed = [_Node(id=node, name=name) for node, name in names.items() if node not in members]
    return [*removed, *members.values()]


def _find_dead(known: Sequence[_Node], text: str) -> _Node:
    text = fold_name(text)
    matches = [node for node in known if node.name == text]
    is_name = bool(matches)
    if not matches and len(text) >= PREFIX_DIGITS_MIN:
        matches = [node for node in known if node.id.startswith(text)]
    if not matches:
        fail(f"no node {text!r}; `esnode cluster members` lists them", code=EXIT_USAGE)
    silent = [node for node in matches if not node.is_responding]
    if not silent:
        fail(f"{matches[0].label} is responding, so it is not powered off", code=EXIT_DEGRADED)
    if is_name:
        silent = [node for node in silent if node.serial] or silent[-1:]
    if len(silent) > 1:
        ids = ", ".join(node.id for node in silent)
        fail(f"{text!r} names several unreachable nodes; use an ID: {ids}", code=EXIT_USAGE)
    return silent[0]


def _wait_until_failed(session: OperatorSession, off: set[str], seconds: float) -> PowerContext:
    """Wait for the failure detector: a node can miss one request and still be up."""
    deadline, is_noted = monotonic_seconds() + seconds, False
    while True:
        context = fetch_power_context(session)
        up = [node for node in context.machines if node.node_id.hex() in off and node.is_reporting]
        if not up:
            return context
        if monotonic_seconds() >= deadline:
            fail(f"{up[0].name} is {up[0].state}, so it is not powered off", code=EXIT_DEGRADED)
        if not is_noted:
            note(f"waiting until {up[0].name} is declared failed")
        is_noted = True
        time.sleep(_POLL_SECONDS)


def _check_silent(plan: dict[str, Any], off: set[str]) -> None:
    """Exit if a node that is not confirmed to be off could have received one of the jobs."""
    for member in plan["members"]:
        if member["id"] in off and member["is_responding"]:
            fail(f"{member['name']} is responding, so it is not powered off", code=EXIT_DEGRADED)
    silent = [
        f"{member['name']} ({member['id'][:8]})"
        for member in plan["members"]
        if not (member["is_responding"] or member["has_left"] or member["id"] in off)
    ]
    if silent:
        fail(
            f"{', '.join(silent)} is also unreachable, and may run the jobs or hold their backups. "
            "Nothing was changed. Retry when it is back. If it is powered off, name it too, or "
            "keep it as a member with --also-off NODE",
            code=EXIT_DEGRADED,
        )


def _replacement(context: PowerContext, dead: _Node, text: str | None) -> InventoryNode | None:
    others = [node for node in context.machines if node.node_id.hex() != dead.id]
    if text is not None:
        if fold_name(text) == dead.name and all(node.name != dead.name for node in others):
            raise PowerCommandError(
                f"no new node is named {dead.name}; join it first", is_usage=True
            )
        return find_machine(others, text)
    configs = context.domain_configs.values()
    namesakes = [
        node
        for node in others
        if node.name == dead.name
        and node.is_reporting
        and any(
            not config.has_slot(node.node_id)
            for config in configs
            if config.domain_id == f"rack:{node.rack}" and config.has_slot(NodeId.parse(dead.id))
        )
    ]
    return namesakes[0] if len(namesakes) == 1 else None


def _preview(
    known: Sequence[_Node],
    power: dict[_Node, list[PowerRecovery]],
    jobs: Sequence[dict[str, Any]],
    lost: dict[str, str],
) -> str:
    lines = []
    for node, steps in power.items():
        lines.append(f"RECOVER {node.name}, ID {node.id}")
        lines += [
            f"  machine  {node.id[:8]} is the old {node.name}; {other.id[:8]} is the new one"
            for other in known
            if other.name == node.name and other.is_responding
        ]
        lines += [f"  power    {step.line}" for step in steps] or ["  power    nothing to free"]
        member = "remove from the cluster and free the name" if node.serial else "already removed"
        lines.append(f"  member   {member}")
        job_lines = [
            f"  job      {_job_label(job)}: {_action(job)}"
            for job in jobs
            if job["from_node"] == node.id
        ]
        if node.id in lost:
            job_lines.append(f"  jobs     {lost[node.id]}")
        lines += job_lines or ["  jobs     none known"]
    return "\n".join(lines)


def _job_label(job: dict[str, Any]) -> str:
    return one_line(f"{job['name']} ({job['id']}, {job['user']})")


def _action(job: dict[str, Any]) -> str:
    if job["to_node"] is None:
        return f"CANNOT be recovered: {one_line(job['reason'])}"
    action = _RESUMES.get(job["resumes_from"], "resume on {to}")
    return action.format(to=job["to_name"], id=job["id"])


def _sign_reclaims(
    session: OperatorSession,
    dead: Sequence[_Node],
    off: set[str],
    evidence: str,
    *,
    shown: list[dict[str, Any]],
) -> None:
    """Reassign the previewed jobs. The plan is read again, because the prompt may have waited."""
    plan = _fetch_plan(session, dead)
    _check_silent(plan, off)
    current = {job["id"]: job for job in plan["jobs"]}
    kept = off - {node.id for node in dead}
    for job in shown:
        if job["id"] not in current:
            continue
        job |= current[job["id"]]
        if job["to_node"] is None:
            continue
        for node in (*([] if job["is_signed"] else [job["from_node"]]), *sorted(kept)):
            command = Reclaim(
                job=job["id"],
                epoch=job["epoch"],
                from_node=NodeId.parse(node),
                to_node=NodeId.parse(job["to_node"]),
                evidence=evidence,
            )
            kind, body = encode_workload_command(command)
            session.submit(OpaqueCommand(kind=kind, body=body))


def _remove(session: OperatorSession, dead: Sequence[_Node], context: PowerContext) -> None:
    """Remove the nodes last: a returning machine then receives the reclaims with its removal."""
    for node in dead:
        if node.serial is None:
            continue
        node_id, name = NodeId.parse(node.id), parse_node_name(node.name)
        if (name, node_id) not in context.said.log.forgotten:
            session.submit(NameForgotten(name=name, node_id=node_id))
        session.submit(NodeRemoved(node_id=node_id, serial=int(node.serial, 16)))


def _wait_for_jobs(session: OperatorSession, jobs: list[dict[str, Any]], seconds: float) -> None:
    """Wait until a responding node lists each reassigned job, and record its state."""
    deadline = monotonic_seconds() + seconds
    while pending := {job["id"]: job for job in jobs if job["to_node"] and not job["is_recovered"]}:
        listing = request_document(
            session.endpoint,
            "/v1/cluster/jobs?all=1",
            schema="esnode.cluster_jobs/",
            timeout_seconds=_REQUEST_SECONDS,
        )
        for row in listing["jobs"]:
            if row["id"] in pending and row["phase"] not in ("held", "handed"):
                taken = {"to_node": row["node"], "to_name": row["node_name"], "epoch": row["epoch"]}
                queued = {"is_queued": row["phase"] == "queued", "wait_reason": row["why"]}
                pending.pop(row["id"]).update(taken | queued, is_recovered=True, reason="")
        if not pending or monotonic_seconds() >= deadline:
            break
        time.sleep(_POLL_SECONDS)
    for job in pending.values():
        job["reason"] = job["reason"] or f"{job['to_name']} has not taken the job yet"
        job["reason"] += "; run the command again"


def _outcome(
    dead: Sequence[_Node],
    jobs: Sequence[dict[str, Any]],
    errors: Sequence[str],
    lost: dict[str, str],
) -> str:
    lines = [f"{node.label} is removed and no longer holds its name" for node in dead]
    lines += [f"power was NOT recovered: {error}" for error in errors]
    lines += [f"jobs of {node.name}: {lost[node.id]}" for node in dead if node.id in lost]
    for job in jobs:
        if not job["is_recovered"]:
            lines.append(f"job {_job_label(job)} was NOT recovered: {one_line(job['reason'])}")
        elif job["resumes_from"] == "interrupted":
            lines.append(
                f"job {_job_label(job)} is on {job['to_name']}, interrupted. To run it again: "
                f"esnode job resume --restart {job['id']}"
            )
        elif job.get("is_queued"):
            reason = one_line(job["wait_reason"]) or "it starts when its resources are free"
            lines.append(
                f"job {_job_label(job)} was recovered on {job['to_name']} and is queued, not "
                f"running yet: {reason}"
            )
        else:
            lines.append(f"job {_job_label(job)} was recovered on {job['to_name']}")
    return "\n".join(lines)
