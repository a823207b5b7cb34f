"""Selects the controllers' present decisions about a subject, on every node that has had it."""

from collections.abc import Iterable, Mapping
from dataclasses import field

from cluster.base.structs import dataclass
from esnode.control.audit import AuditEntry, is_about
from esnode.model.documents.control import ControlDecision, ControlPause, ControlStatus
from esnode.sdk.why.job_nodes import NodeAnswer
from esnode.sdk.why.subject import Subject


@dataclass(frozen=True, slots=True, kw_only=True)
class PresentDecisions:
    """What the controllers do or propose now."""

    decisions: tuple[ControlDecision, ...] = ()
    freeze: ControlPause | None = None
    """The freeze of the subject's node."""
    gpu_indices: Mapping[str, int | None] = field(default_factory=dict)
    """The index of each GPU that a decision can name, by UUID."""


def present_decisions(
    control: ControlStatus,
    on_node: Subject,
    namesake_ids: frozenset[str],
    answers: Iterable[NodeAnswer],
) -> PresentDecisions:
    """Join the local node's decisions with those of the job's other nodes.

    `on_node` is the subject as the local node alone resolves it.
    """
    decisions = [
        decision
        for decision in control["decisions"]
        if _is_about(decision, on_node) and namesake_ids.isdisjoint(decision["about"])
    ]
    is_local = on_node.is_job or len(on_node.meanings) > 1 or on_node.term.startswith("GPU-")
    freeze = control.get("freeze") if is_local else None
    gpu_indices = dict(control.get("gpu_indices", {}))
    for answer in answers:
        if (remote := answer.control) is None:
            continue
        decisions += [
            decision
            for decision in remote["decisions"]
            if answer.job_id in (*decision["about"], *decision["target"].split())
        ]
        gpu_indices = {**remote.get("gpu_indices", {}), **gpu_indices}
        if answer.is_owner:
            freeze = remote.get("freeze")
    return PresentDecisions(decisions=tuple(decisions), freeze=freeze, gpu_indices=gpu_indices)


def _is_about(decision: ControlDecision, subject: Subject) -> bool:
    entry = AuditEntry(file="", line_number=0, fields=decision)
    return any(is_about(entry, word) for word in subject.meanings)
