"""Recovers from the loss of a node: frees its watts and its name, and resumes its jobs.

Each step reads the current state and skips what is done, so a recovery can be repeated.

This is `esnode cluster recover`. The operator confirms that the node is powered off, because an
unreachable node may still draw power and run its jobs. The recovery then:

1. signs a `Reclaim` record for each job, which assigns the job to another node;
2. retires the node from every power budget;
3. releases the node's name, and removes the node from the cluster;
4. waits until the jobs appear on their new nodes.
"""

import dataclasses
import time
from collections.abc import Mapping, Sequence
from typing import NamedTuple, cast

from cluster.base.ids import NodeId, parse_node_name
from cluster.base.structs import dataclass
from cluster.identity.operator_records import NameForgotten, NodeRemoved, OpaqueCommand
from cluster.migration.commands import TEXT_CHARACTERS_MAX, Reclaim, encode_workload_command
from cluster.power.domain_ids import rack_domain_id
from esnode.base.clock import monotonic_seconds
from esnode.base.inputs.errors import shortened_list
from esnode.base.inputs.host_names import host_name_hint
from esnode.base.inputs.names import fold_name
from esnode.base.text import counted
from esnode.base.times import utc_text
from esnode.client import AgentRefused
from esnode.client.routes import fetch
from esnode.model.documents.migrations import (
    JobRecoveryPlan,
    RecoveredJob,
    RecoveredNode,
    RecoveryJob,
    RecoveryResult,
    StrandedJob,
)
from esnode.model.job_states import Phase
from esnode.model.routes.jobs import CLUSTER_JOBS
from esnode.model.routes.migration import RECOVERY_PLAN
from esnode.power.budgets.errors import PowerCommandError
from esnode.power.budgets.inventory import InventoryNode
from esnode.power.budgets.node_lookup import find_machine
from esnode.sdk.base.context import PowerContext, fetch_context, poll_context
from esnode.sdk.base.errors import Incomplete, InvalidRequest, Rejected, Unreachable
from esnode.sdk.base.log import log_heads
from esnode.sdk.base.nodes import PREFIX_DIGITS_MIN
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.progress import POLL_SECONDS
from esnode.sdk.base.session import Session
from esnode.sdk.cluster.recovery_missing import missing_jobs
from esnode.sdk.cluster.recovery_power import (
    PowerRecovery,
    plan_power_recovery,
    recover_power,
    wait_for_replacements,
)
from esnode.sdk.cluster.recovery_usage import UsageOutlook, fetch_usage_outlook
from esnode.sdk.jobs.gpu_drains import GpuDrainPlan, plan_inherited_drains

SCHEMA = "esnode.recovery/1"
_REQUEST_SECONDS = 120.0
_STILL_UP_ADVICE = (
    "Nothing was changed. To remove a running node, drain it with `esnode cluster drain`, power "
    "it off, and run this command again"
)


class _Action(NamedTuple):
    """What a recovery does with a job, and what its user can do next. Both are templates."""

    outcome: str
    advice: str = ""


_RUN_AGAIN = "To run it again: esnode job resume --restart {id}"
_RESUMES = {
    "checkpoint": _Action("resume on {to} from its checkpoint"),
    "start": _Action("restart on {to}, which sees no checkpoint on shared storage"),
    "interrupted": _Action(
        "keep on {to} as interrupted: it is not idempotent and may have run", _RUN_AGAIN
    ),
}
_HOLDS = _Action(
    "keep on {to} as interrupted: its nodes have crashed repeatedly, and it may be the cause",
    _RUN_AGAIN,
)
_NO_START = _Action(
    "keep on {to} as interrupted: no start of it was recorded, but it may have started just "
    "before the loss"
)
_KEEPS = {
    "checkpoint": "keep on {to} as {result}. To resume it from its checkpoint: "
    "esnode job resume {id}",
    "start": "keep on {to} as {result}; {to} sees no checkpoint on shared storage. To start it "
    "over: esnode job resume --restart {id}",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class KnownNode:
    """A current or former member."""

    id: str
    name: str
    serial: str | None = None
    """None once the node is removed."""
    is_responding: bool = False

    @property
    def label(self) -> str:
        """The name and the short ID."""
        return f"{self.name} ({self.id[:8]})"


@dataclasses.dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class RecoveryPlan(Plan):
    """The recovery of nodes that are confirmed to be powered off."""

    context: PowerContext
    known: tuple[KnownNode, ...]
    """Every current or former member that a name or ID could refer to."""
    power: Mapping[KnownNode, Sequence[PowerRecovery]]
    """The power steps of each node to recover."""
    off: set[str]
    """The IDs of all nodes that are confirmed to be powered off."""
    jobs: tuple[RecoveryJob, ...]
    missing: Mapping[str, str]
    """By node ID: a warning that the node had more jobs than are known."""
    usage: UsageOutlook
    evidence: str
    _stranded_jobs: tuple[StrandedJob, ...] = ()
    _stranded_jobs_unknown_on: tuple[str, ...] = ()
    _gpu_drains: tuple[GpuDrainPlan, ...] = ()

    @property
    def preview(self) -> RecoveryResult:
        """The document of a dry run."""
        errors = [step.error for steps in self.power.values() for step in steps if step.error]
        nodes: list[RecoveredNode] = [
            {
                "id": node.id,
                "name": node.name,
                "missing_jobs": self.missing.get(node.id),
                "usage": self.usage.kept.get(node.id),
            }
            for node in self.power
        ]
        jobs = [cast("RecoveredJob", {**job, "is_recovered": False}) for job in self.jobs]
        return {
            "schema": SCHEMA,
            "is_dry_run": True,
            "nodes": nodes,
            "jobs": jobs,
            "stranded_jobs": list(self._stranded_jobs),
            "stranded_jobs_unknown_on": list(self._stranded_jobs_unknown_on),
            "power_errors": errors,
            "usage_warnings": list(self.usage.warnings),
        }

    def _execute(self, run: Run) -> bool:
        run.session.require_operator()  # a key for one rack could free the watts, but not the node
        dead = list(self.power)
        seconds = run.step_timeout_seconds
        document: RecoveryResult = self.preview | {"is_dry_run": False}
        jobs = document["jobs"]
        for drain in self._gpu_drains:  # first, before the successor gets jobs or may start any
            run.append(f"drain {drain.gpu.uuid}", drain.statement, is_last=False)
        _sign_reclaims(run, dead, self.off, self.evidence, shown=jobs)
        steps = [step for steps in self.power.values() for step in steps]
        errors = recover_power(run, steps, self.evidence, seconds)
        _remove_nodes(run, dead, self.context)
        wait_for_jobs(run.session, jobs, seconds)
        if not errors:
            wait_for_replacements(run, steps)
        run.document = document | {"power_errors": errors}
        problems = [f"power was NOT recovered: {error}" for error in errors]
        problems += [
            f"jobs of {node.name}: {self.missing[node.id]}"
            for node in dead
            if node.id in self.missing
        ]
        problems += [
            f"job {job['id']} was NOT recovered: {job['reason']}"
            for job in jobs
            if not job["is_recovered"]
        ]
        if problems:
            raise Incomplete(*problems)
        return True


def plan_recovery(
    session: Session,
    nodes: Sequence[str],
    *,
    also_off: Sequence[str],
    replace_with: str | None,
    evidence: str,
    timeout_seconds: float,
) -> RecoveryPlan:
    """Plan a recovery, after waiting until the nodes are declared failed.

    The jobs and the power of `nodes` are recovered. `also_off` names further nodes that the
    operator declares powered off, but that are not recovered.
    """
    if not nodes:
        raise InvalidRequest("no node is named; name the nodes that are powered off")
    if replace_with is not None and len(nodes) > 1:
        raise InvalidRequest("--replace-with takes one NODE; pass the others with --also-off")
    if len(evidence) > TEXT_CHARACTERS_MAX or not evidence.isprintable():
        raise InvalidRequest(
            f"--evidence must be one line of at most {TEXT_CHARACTERS_MAX} characters"
        )
    context = fetch_context(session)
    known_nodes = _known_nodes(_fetch_plan(session, ()), context)
    dead = list(dict.fromkeys(_find_dead(known_nodes, text) for text in nodes))
    off = {node.id for node in (*dead, *(_find_dead(known_nodes, text) for text in also_off))}
    context = _wait_until_failed(session, off, timeout_seconds)
    # A replacement in another rack is a member some seconds before its first report arrives.
    context = poll_context(
        session,
        context,
        lambda latest: all(
            _has_reported(_replacement(latest, node, replace_with)) for node in dead
        ),
    )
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
    missing = missing_jobs(session, [node.id for node in dead if node.serial], plan, off)
    jobs = [
        (job["to_node"], f"job {job['id']} ({job['name']}): {job_action(job)}")
        for job in plan["jobs"]
    ]
    usage = fetch_usage_outlook(session.endpoint, [node.id for node in dead])
    power_steps = [step for steps in power.values() for step in steps]
    gpu_drains = tuple(
        drain
        for node in dead
        if node.serial and (successor := _replacement(context, node, replace_with))
        for drain in plan_inherited_drains(session, NodeId.parse(node.id), successor.node_id)
    )
    return RecoveryPlan(
        steps=(
            *(step for drain in gpu_drains for step in drain.steps),
            *(line for to_node, line in jobs if to_node),
            *(step.line for step in power_steps),
            *(f"remove {node.label} from the cluster" for node in dead if node.serial),
        ),
        warnings=(
            *context.warnings,
            *(line for to_node, line in jobs if not to_node),
            *(step.error for step in power_steps if step.error),
            *missing.values(),
            *usage.warnings,
            *stranded_job_notes(plan),
        ),
        log_heads=log_heads(context.log),
        context=context,
        known=tuple(known_nodes),
        power=power,
        off=off,
        jobs=tuple(plan["jobs"]),
        missing=missing,
        usage=usage,
        evidence=evidence,
        _gpu_drains=gpu_drains,
        _stranded_jobs=tuple(plan.get("stranded_jobs", ())),
        _stranded_jobs_unknown_on=tuple(plan.get("stranded_jobs_unknown_on", ())),
    )


def stranded_job_notes(document: JobRecoveryPlan | RecoveryResult) -> list[str]:
    """Describe the jobs that wait for a dead node, and the nodes that may have more of them."""
    notes = [_stranded_text(job) for job in document.get("stranded_jobs", ())]
    if unchecked := document.get("stranded_jobs_unknown_on"):
        notes.append(
            f"{shortened_list(unchecked)} did not say whether queued jobs wait for a dead node. "
            "Check `esnode jobs` after the recovery"
        )
    return notes


def _stranded_text(job: StrandedJob) -> str:
    """Say why a job on a live node cannot start, and what to do."""
    return (
        f"job {job['name']} ({job['id']}, {job['user']}) is queued on {job['node_name']} and may "
        f"run only on {', '.join(job['waits_for'])}. Unless a new node takes that name, run "
        f"`esnode job cancel {job['id']}` and submit it to another node"
    )


def _has_reported(replacement: InventoryNode | None) -> bool:
    """Whether a replacement has reported, or waiting for that would be pointless."""
    if replacement is None or replacement.is_queried or not replacement.is_reporting:
        return True
    return replacement.last_contact_seconds is not None


def _fetch_plan(session: Session, dead: Sequence[KnownNode]) -> JobRecoveryPlan:
    try:
        return fetch(
            session.endpoint,
            RECOVERY_PLAN,
            query={"nodes": ",".join(node.id for node in dead)},
            timeout_seconds=_REQUEST_SECONDS,
        )
    except AgentRefused as error:
        if error.status == 404 and not error.code:
            raise Unreachable(
                f"the agent at {session.endpoint.shown} is too old to recover a node: update it"
            ) from None
        raise


def _known_nodes(plan: JobRecoveryPlan, context: PowerContext) -> list[KnownNode]:
    """Return the removed nodes that left a trace, oldest first, then the members."""
    names: dict[str, str] = {}
    for config in context.domain_configs.values():
        names |= {node_id.hex(): node_id.short for node_id in config.holders}
    for signed in context.log.log.records:
        if isinstance(statement := signed.record.statement, NodeRemoved):
            names[statement.node_id.hex()] = statement.node_id.short
    names |= plan["names"]
    names |= {node_id.hex(): name for name, node_id in context.log.log.forgotten}
    names |= {node.node_id.hex(): node.name for node in context.machines}
    members = {
        member["id"]: KnownNode(
            id=member["id"],
            name=member["name"],
            serial=member["serial"],
            is_responding=member["is_responding"],
        )
        for member in plan["members"]
    }
    removed = [KnownNode(id=node, name=name) for node, name in names.items() if node not in members]
    return [*removed, *members.values()]


def _find_dead(known: Sequence[KnownNode], text: str) -> KnownNode:
    """Return the unresponsive node that a name or an ID prefix refers to, or raise."""
    text = fold_name(text)
    matches = [node for node in known if node.name == text]
    is_name = bool(matches)
    if not matches and len(text) >= PREFIX_DIGITS_MIN:
        matches = [node for node in known if node.id.startswith(text)]
    if not matches:
        hint = host_name_hint(text, (node.name for node in known))
        raise InvalidRequest(f"no node {text!r}; {hint or '`esnode nodes` lists them'}")
    silent = [node for node in matches if not node.is_responding]
    if not silent:
        raise Rejected(
            f"{matches[0].label} is responding, so it is not powered off. {_STILL_UP_ADVICE}"
        )

    # Several identities can have had one name. Prefer those that are still members, which have a
    # `serial`, and otherwise take the last.
    if is_name:
        silent = [node for node in silent if node.serial] or silent[-1:]
    if len(silent) > 1:
        ids = ", ".join(node.id for node in silent)
        raise InvalidRequest(f"{text!r} names several unreachable nodes; use an ID: {ids}")
    return silent[0]


def _wait_until_failed(session: Session, off: set[str], seconds: float) -> PowerContext:
    """Wait for the failure detector: a node can miss one request and still be up."""
    deadline = monotonic_seconds() + seconds
    is_noted = False
    while True:
        context = fetch_context(session)
        up = [node for node in context.machines if node.node_id.hex() in off and node.is_reporting]
        if not up:
            return context
        if monotonic_seconds() >= deadline:
            raise Rejected(
                f"{up[0].name} is {up[0].state}, so it is not powered off. {_STILL_UP_ADVICE}"
            )
        if not is_noted:
            session.report("status", f"waiting until {up[0].name} is declared failed")
        is_noted = True
        time.sleep(POLL_SECONDS)


def _check_silent(plan: JobRecoveryPlan, off: set[str]) -> None:
    """Raise if a node that is not confirmed to be off could have received one of the jobs."""
    for member in plan["members"]:
        if member["id"] in off and member["is_responding"]:
            raise Rejected(
                f"{member['name']} is responding, so it is not powered off. {_STILL_UP_ADVICE}"
            )
    silent = [
        f"{member['name']} ({member['id'][:8]})"
        for member in plan["members"]
        if not (member["is_responding"] or member["has_left"] or member["id"] in off)
    ]
    if silent:
        raise Rejected(
            f"{', '.join(silent)} is also unreachable, and may run the jobs or hold their backups. "
            "Nothing was changed. Retry when it is back. If it is powered off, name it too, or "
            "keep it as a member with --also-off NODE"
        )


def _replacement(context: PowerContext, dead: KnownNode, text: str | None) -> InventoryNode | None:
    """Return the node that takes the dead node's slot; None if no node does.

    That is the node named by `text`. Without `text`, it is a reinstalled machine: the only
    reporting node of the same name and rack that has no slot yet.
    """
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
            if config.domain_id == rack_domain_id(node.rack)
            and config.has_slot(NodeId.parse(dead.id))
        )
    ]
    return namesakes[0] if len(namesakes) == 1 else None


def job_action(job: RecoveryJob) -> str:
    """Say what a recovery does with a job."""
    if job["to_node"] is None:
        return f"CANNOT be recovered: {job['reason']}"
    if result := job.get("recovered_as"):
        template = _KEEPS.get(job["resumes_from"] or "", _KEEPS["start"])
        return template.format(to=job["to_name"], id=job["id"], result=result)
    action = _RESUMES.get(job["resumes_from"] or "", _Action("resume on {to}"))
    if job.get("is_held_after_crashes"):
        action = _HOLDS
    elif has_no_start(job):
        action = _NO_START
    outcome = action.outcome
    if last := job.get("last_running_unix_seconds"):
        outcome += f" (last known to run at {utc_text(last)}; it may have ended since)"
    # The advice stays last, because it ends in a command.
    return ". ".join(filter(None, (outcome, action.advice))).format(to=job["to_name"], id=job["id"])


def has_no_start(job: RecoveryJob) -> bool:
    """Whether a job that waited becomes interrupted, because nothing proves that it never ran."""
    is_interrupted = job["resumes_from"] == "interrupted" and not job.get("recovered_as")
    return is_interrupted and job["to_node"] is not None and job.get("has_started") is False


def resume_hints(jobs: Sequence[RecoveryJob]) -> list[str]:
    """Return, for each user, the command that queues the jobs without a recorded start again."""
    by_user: dict[str, list[str]] = {}
    for job in filter(has_no_start, jobs):
        by_user.setdefault(job["user"], []).append(job["id"])
    return [
        f"{user} has {counted(len(ids), 'job')} with no recorded start. To go on: "
        f"esnode job resume {' '.join(ids)}"
        for user, ids in by_user.items()
    ]


def _sign_reclaims(
    run: Run,
    dead: Sequence[KnownNode],
    off: set[str],
    evidence: str,
    *,
    shown: list[RecoveredJob],
) -> None:
    """Reassign the previewed jobs. The plan is read again, because the prompt may have waited."""
    plan = _fetch_plan(run.session, dead)
    _check_silent(plan, off)
    current = {job["id"]: job for job in plan["jobs"]}
    still_members = off - {node.id for node in dead}
    for job in shown:
        if job["id"] not in current:
            continue
        job.update(cast("RecoveredJob", current[job["id"]]))
        if job["to_node"] is None or job["epoch"] is None:
            continue
        from_nodes = sorted(still_members)
        if not job["is_signed"]:
            from_nodes.insert(0, job["from_node"])
        for node in from_nodes:
            command = Reclaim(
                job=job["id"],
                epoch=job["epoch"],
                from_node=NodeId.parse(node),
                to_node=NodeId.parse(job["to_node"]),
                evidence=evidence,
            )
            kind, body = encode_workload_command(command)
            run.append(f"reclaim {command}", OpaqueCommand(kind=kind, body=body), is_last=False)


def _remove_nodes(run: Run, dead: Sequence[KnownNode], context: PowerContext) -> None:
    """Remove the nodes last: a returning machine then receives the reclaims with its removal."""
    for node in dead:
        if node.serial is None:
            continue
        node_id = NodeId.parse(node.id)
        name = parse_node_name(node.name)
        if (name, node_id) not in context.log.log.forgotten:
            run.append(
                f"forget {node.id}", NameForgotten(name=name, node_id=node_id), is_last=False
            )
        removal = NodeRemoved(node_id=node_id, serial=int(node.serial, 16))
        run.append(f"remove {node.id}", removal, is_last=node is dead[-1])


def wait_for_jobs(session: Session, jobs: list[RecoveredJob], seconds: float) -> None:
    """Wait until a responding node lists each reassigned job, and record its state."""
    deadline = monotonic_seconds() + seconds
    while pending := {job["id"]: job for job in jobs if job["to_node"] and not job["is_recovered"]}:
        listing = fetch(
            session.endpoint,
            CLUSTER_JOBS,
            query={"all": True},
            timeout_seconds=_REQUEST_SECONDS,
        )
        for row in listing["jobs"]:
            # A job that is listed only as a backup, or as being sent, has not been taken yet.
            if row["id"] in pending and row["phase"] not in ("held", "handed"):
                pending.pop(row["id"]).update(
                    {
                        "to_node": row["node"],
                        "to_name": row["node_name"],
                        "epoch": row["epoch"],
                        "is_queued": row["phase"] == Phase.QUEUED,
                        "wait_reason": row["why"],
                        "is_recovered": True,
                        "reason": "",
                    }
                )
        # A long list leaves out ended jobs. A target lists a backup until it has taken the job.
        truncated = {node["node"] for node in listing["nodes"] if node["more_count"]}
        for job_id in pending.keys() - {row["id"] for row in listing["jobs"]}:
            if pending[job_id].get("recovered_as") and pending[job_id]["to_node"] in truncated:
                pending.pop(job_id).update({"is_recovered": True, "reason": ""})
        if not pending or monotonic_seconds() >= deadline:
            break
        time.sleep(POLL_SECONDS)
    for job in pending.values():
        job["reason"] = job["reason"] or f"{job['to_name']} has not taken the job yet"
        job["reason"] += "; run the command again"
