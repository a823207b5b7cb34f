"""Drains single GPUs.

The record names a GPU by its UUID, because an index can change at a reboot. Unlike a node's drain,
a GPU's drain therefore needs an answer from the node. A GPU is *out of service* once its node
reports that nothing holds it.
"""

import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from cluster.base.ids import NodeId
from cluster.migration.commands import GpuDrain, read_workload_commands
from cluster.status.conditions import GPU_DRAIN_KINDS, ConditionDocument, ConditionKind
from esnode.base.clock import monotonic_seconds
from esnode.base.inputs.errors import shortened_list
from esnode.client import AgentEndpoint, AgentRefused, AgentUnreachable
from esnode.client.routes import fetch
from esnode.model.documents.cluster import MemberStatus
from esnode.model.documents.status import NodeStatus
from esnode.model.readings.ignoring.entries import DRAINED_FAULT_PREFIX, GPU_INDEX
from esnode.model.releases import parse_release
from esnode.model.routes.migration import GPU_DRAIN_PLAN, SCHEDULER
from esnode.model.routes.node import STATUS
from esnode.sdk.base.errors import InvalidRequest
from esnode.sdk.base.nodes import find_node, node_id_of
from esnode.sdk.base.plan import RecordPlan, Run
from esnode.sdk.base.session import Session
from esnode.sdk.jobs.drains import (
    DrainPlan,
    check_reason,
    drain_statement,
    remote_id,
    report_blocked_jobs,
)

_NO_FAULTS = (*GPU_DRAIN_KINDS, ConditionKind.GPU_EXCLUDED, ConditionKind.GPU_TOO_HOT)
"""These conditions of a GPU only state a drain, or repeat another condition."""
_KINDS_OF_ABSENT_GPUS = (*GPU_DRAIN_KINDS, ConditionKind.GPU_MISSING)


class NamedGpu(NamedTuple):
    """A GPU that a command names."""

    uuid: str
    label: str
    """``GPU 2``, or the UUID if the index is unknown."""


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class GpuDrainPlan(DrainPlan):
    """The drain of one GPU."""

    gpu: NamedGpu
    scheduler: str | None
    """``slurm`` or ``kubernetes`` if that scheduler places jobs on the node."""

    @property
    def subject(self) -> str:
        """What is drained, as messages name it."""
        return f"{self.gpu.label} of {self.node['name']}"

    def _timeout_error(self, busy: list[str]) -> str:
        return f"{shortened_list(busy)} is not out of service, and may still be in use"

    def _wait_until_empty(self, run: Run, deadline: float) -> bool:
        session = run.session
        report = partial(session.report, "status")
        reported_lines: set[str] = set()
        reported_by_job: dict[str, str] = {}
        while True:
            kind = self._drain_kind(session.endpoint)
            if kind == ConditionKind.GPU_DRAINED:
                report(f"{self.subject} is drained: nothing holds it")
                return True
            lines = [f"{self.node['name']} has not acknowledged the drain yet"]
            job_ids: set[str] | None = None
            if kind:
                lines, job_ids = self._holders(session.endpoint)
            for line in lines:
                if line not in reported_lines:
                    report(line)
            reported_lines.update(lines)
            if job_ids:
                report_blocked_jobs(session, self.node, reported_by_job, only=job_ids)
            # Under a scheduler, no wait makes the GPU safe from new work.
            if monotonic_seconds() >= deadline or (self.scheduler and job_ids == set()):
                return False
            time.sleep(run.poll_seconds)

    def _drain_kind(self, endpoint: AgentEndpoint) -> str | None:
        """Return the kind of the node's notice about this drain; None if none can be read."""
        with suppress(AgentRefused, AgentUnreachable):
            status = fetch(endpoint, STATUS, node_id=remote_id(self.node))
            for condition in _conditions_of_gpu(status, self.gpu.uuid):
                if condition["kind"] in GPU_DRAIN_KINDS:
                    return condition["kind"]
        return None

    def _holders(self, endpoint: AgentEndpoint) -> tuple[list[str], set[str] | None]:
        """Return a line for each holder of the GPU, and the IDs of esnode's jobs if known."""
        try:
            steps = fetch(endpoint, GPU_DRAIN_PLAN, self.node["id"], self.gpu.uuid)["jobs"]
        except (AgentRefused, AgentUnreachable) as error:
            return [f"Could not ask what holds {self.subject}: {error}"], None
        lines = [
            f"{self.subject} is {step['detail']}. A drain cannot move that work"
            if step["is_external"]
            else f"{self.subject} is held by job {step['name']} ({step['job'][-8:]})"
            for step in steps
        ]
        return lines, {step["job"] for step in steps if step["job"]}


def plan_gpu_drain(session: Session, node: str, gpu: int | str, reason: str) -> GpuDrainPlan:
    """Plan the drain of one GPU."""
    check_reason(reason)
    cluster = session.status()
    row = find_node(cluster, node)
    named = find_drainable_gpu(session.endpoint, row, gpu)
    scheduler = fetch_scheduler(session.endpoint, row)
    command = GpuDrain(node_id=node_id_of(row), uuid=named.uuid, is_on=True, reason=reason)
    return GpuDrainPlan(
        steps=(f"move all jobs off {named.label} of {row['name']}, and keep new jobs away",),
        warnings=(scheduler_warning(scheduler, row, named),) if scheduler else (),
        statement=drain_statement(command),
        node=row,
        via=cluster["asked"]["id"],
        gpu=named,
        scheduler=scheduler,
    )


def plan_gpu_undrain(session: Session, node: str, gpu: int | str) -> RecordPlan:
    """Plan the end of a GPU's drain. With a UUID, that needs neither the GPU nor its node."""
    row = find_node(session.status(), node)
    name = row["name"]
    commands = read_workload_commands(session.read_log().log.records)
    drained = commands.drained_gpus.get(node_id_of(row), {})
    known = [NamedGpu(uuid, uuid) for uuid in drained]
    status = None
    with suppress(AgentRefused, AgentUnreachable):
        status = fetch(session.endpoint, STATUS, node_id=remote_id(row))
        known = [*_gpus_of(status), *known]
    named = _match(known, gpu)
    if named is None:
        problem = "has no" if status else "does not answer, so only a UUID can name its"
        listed = f"its drained GPUs are {', '.join(drained)}" if drained else "none is drained"
        raise InvalidRequest(f"{name} {problem} GPU {str(gpu)!r}; {listed}")
    warnings = list(_remaining_faults(status, name, named))
    if drained and named.uuid not in drained:  # the operator may have meant one of these
        warnings.append(f"other GPUs of {name} stay drained: {', '.join(drained)}")
    if node_id_of(row) in commands.drained:
        warnings.append(f"{name} itself stays drained until `esnode cluster undrain {name}`")
    return RecordPlan(
        steps=(f"allow {named.label} of {name} to run jobs",),
        warnings=tuple(warnings),
        statement=drain_statement(GpuDrain(node_id=node_id_of(row), uuid=named.uuid, is_on=False)),
    )


def plan_inherited_drains(session: Session, old: NodeId, new: NodeId) -> list[GpuDrainPlan]:
    """Plan to keep the drains of a node's GPUs that its successor has too.

    A renamed or reimaged machine has a new node ID, so the old records would not close its GPUs.
    """
    drained = read_workload_commands(session.read_log().log.records).drained_gpus
    plans = []
    for uuid, reason in drained.get(old, {}).items():
        if uuid in drained.get(new, ()):
            continue
        try:
            plans.append(plan_gpu_drain(session, new.hex(), uuid, reason))
        except InvalidRequest as refused:
            session.note(f"the drain of {uuid} ({reason}) ends with the old node: {refused}")
        else:
            session.note(f"{plans[-1].subject} stays drained ({reason})")
    return plans


def find_drainable_gpu(endpoint: AgentEndpoint, node: MemberStatus, gpu: int | str) -> NamedGpu:
    """Resolve an index or a UUID.

    Raises:
        InvalidRequest: the node does not answer, cannot drain a GPU, or has no such GPU.
    """
    name = node["name"]
    try:
        status = fetch(endpoint, STATUS, node_id=remote_id(node))
    except (AgentRefused, AgentUnreachable) as error:
        if node["is_asked"]:
            raise
        raise InvalidRequest(
            f"cannot look up the GPUs of {name}: {error}. Try again when its agent answers, or "
            f"drain the whole node with `esnode cluster drain {name}`"
        ) from None
    # COMPAT(0.13): that agent relays the record, but would keep starting jobs on the GPU.
    if (parse_release(status["agent_version"]) or (0, 0)) < (0, 14):
        raise InvalidRequest(
            f"{name} runs esnode {status['agent_version']}, which cannot drain a single GPU. "
            f"Upgrade it, or drain the whole node with `esnode cluster drain {name}`"
        )
    known = _gpus_of(status)
    if named := _match(known, gpu):
        _refuse_shifted_index(status, name, gpu, named)
        return named
    listed = ", ".join(one.label.removeprefix("GPU ") for one in known)
    advice = f"it has {listed}. Give an index or a whole UUID" if known else "it lists no GPUs"
    raise InvalidRequest(f"{name} has no GPU {str(gpu)!r}; {advice}")


def _refuse_shifted_index(status: NodeStatus, name: str, gpu: int | str, named: NamedGpu) -> None:
    """A missing GPU's warning gives its last index, which another GPU may have taken since."""
    if not GPU_INDEX.fullmatch(str(gpu).strip()):
        return
    for condition in status.get("conditions") or ():
        is_missing = condition["kind"] == ConditionKind.GPU_MISSING
        if is_missing and condition["message"].startswith(f"{named.label} "):
            raise InvalidRequest(
                f"{named.label} of {name} is ambiguous: the missing {condition['subject']} had "
                f"that index, and {named.uuid} has it now. Give the UUID"
            )


def fetch_scheduler(endpoint: AgentEndpoint, node: MemberStatus) -> str | None:
    """Return the scheduler that places jobs on a node; None if there is none."""
    try:
        return fetch(endpoint, SCHEDULER, node_id=remote_id(node))["scheduler"]
    except AgentRefused as error:
        if error.status == 404:
            return None
        raise


def scheduler_warning(scheduler: str, node: MemberStatus, gpu: NamedGpu) -> str:
    """Say what the drain of a GPU does not do under Slurm or Kubernetes."""
    title = scheduler.title()
    return (
        f"{title} still uses {gpu.label} of {node['name']}: this drain keeps only esnode's own "
        "jobs away. The GPU's faults stay alerts, and still drain the node. Remove the GPU in "
        f"{title}, or run `esnode cluster drain {node['name']}`"
    )


def _gpus_of(status: NodeStatus) -> list[NamedGpu]:
    """Return the node's GPUs, and then those that only its conditions still name."""
    gpus = {
        gpu["uuid"]: f"GPU {gpu['gpu']}" if gpu["gpu"] else gpu["uuid"] for gpu in status["gpus"]
    }
    for condition in status.get("conditions") or ():
        subject = condition["subject"]
        # A missing GPU that no agent has ever identified has an index in place of its UUID.
        if condition["kind"] in _KINDS_OF_ABSENT_GPUS and not GPU_INDEX.fullmatch(subject):
            gpus.setdefault(subject, subject)
    return [NamedGpu(uuid, label) for uuid, label in gpus.items()]


def _match(gpus: list[NamedGpu], gpu: int | str) -> NamedGpu | None:
    text = str(gpu).strip()
    if index := GPU_INDEX.fullmatch(text):
        return next((one for one in gpus if one.label == f"GPU {index[1]}"), None)
    return next((one for one in gpus if one.uuid.casefold() == text.casefold()), None)


def _conditions_of_gpu(status: NodeStatus, uuid: str) -> Iterator[ConditionDocument]:
    for condition in status.get("conditions") or ():
        # The subject of an ignored fault is KIND:UUID.
        if uuid in (condition["subject"], condition["subject"].partition(":")[2]):
            yield condition


def _remaining_faults(status: NodeStatus | None, name: str, gpu: NamedGpu) -> Iterator[str]:
    if status is None:
        yield f"{name} does not answer, so it is unknown whether {gpu.label} still has a fault"
        return
    for condition in _conditions_of_gpu(status, gpu.uuid):
        if condition["kind"] not in _NO_FAULTS:
            fault = condition["message"].removeprefix(DRAINED_FAULT_PREFIX)
            yield f"a fault remains on {name}: {fault}"
