"""Batch admission, counting invite uses as if the nodes had joined sequentially.

A new node joins with an operator's *invite*, which may be used a limited number of times. An
existing member *admits* the node by signing a record that counts the use.
"""

from collections import Counter
from collections.abc import Iterable, Mapping

from cluster.base.ids import NodeId
from cluster.base.structs import replace
from cluster.identity.admission import AdmissionRecord
from cluster.identity.admission_rules import AdmissionResults, MayAdmit, decide_admission
from cluster.identity.chains import NodeIdentity
from cluster.identity.operator_log import OperatorLog
from cluster.identity.refusals import ValidationFailure


def decide_admissions(
    newcomers: Iterable[NodeIdentity],
    admissions: AdmissionResults,
    log: OperatorLog,
    *,
    admitted_by: NodeId,
    now_unix_seconds: int,
) -> tuple[list[AdmissionRecord], dict[NodeIdentity, ValidationFailure]]:
    """Return the records to sign and the rejections, omitting nodes already admitted.

    Nodes must have distinct keys; see `batch_by_distinct_key`.
    """
    uses = dict(admissions.uses)
    # This copy shares `uses`, so each decision sees the admissions before it.
    running_results = replace(admissions, uses=uses)
    records: list[AdmissionRecord] = []
    refused: dict[NodeIdentity, ValidationFailure] = {}
    for identity in newcomers:
        decision = decide_admission(
            identity,
            running_results,
            revocations=log.revocations,
            approved=log.approved,
            now_unix_seconds=now_unix_seconds,
        )
        if isinstance(decision, ValidationFailure):
            refused[identity] = decision
        elif isinstance(decision, MayAdmit):
            record = record_admission(
                identity, decision.uses, admitted_by=admitted_by, now_unix_seconds=now_unix_seconds
            )
            records.append(record)
            # Operator approvals consume no uses.
            if (identity.node_id, identity.rights.serial) not in log.approved:
                uses[identity.rights.serial] = decision.uses
    return records, refused


def batch_by_distinct_key[T](newcomers: Mapping[T, NodeIdentity]) -> list[dict[T, NodeIdentity]]:
    """Split joining nodes into batches with at most one certificate per key."""
    batches: list[dict[T, NodeIdentity]] = []
    counts: Counter[NodeId] = Counter()
    for key, identity in newcomers.items():
        index = counts[identity.node_id]
        counts[identity.node_id] += 1
        if index == len(batches):
            batches.append({})
        batches[index][key] = identity
    return batches


def record_admission(
    identity: NodeIdentity, uses: int, *, admitted_by: NodeId, now_unix_seconds: int
) -> AdmissionRecord:
    """Build the unsigned admission record for a node."""
    return AdmissionRecord(
        cluster_id=identity.cluster_id,
        invite_serial=identity.rights.serial,
        node_id=identity.node_id,
        name=identity.name,
        rack=identity.rack,
        roles=identity.roles,
        uses=uses,
        admitted_by=admitted_by,
        admitted_unix_seconds=now_unix_seconds,
    )
