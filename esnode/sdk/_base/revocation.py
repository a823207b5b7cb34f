"""Finds the commands that older agents would discard when an operator's key is revoked."""

from collections.abc import Callable

from cluster.base._members import DEPARTED_STATES
from cluster.identity._log_history import subject_of
from esnode.federation.operator_text import record_line
from esnode.inputs.errors import shortened_list
from esnode.readings._features import Feature, who_lacks
from esnode.readings.schemas.cluster import ClusterStatus
from esnode.sdk._base.log import VerifiedLog, last_record


def revocation_loss(
    verified: VerifiedLog, serial: int, read_status: Callable[[], ClusterStatus]
) -> str:
    """Describe the key's commands on merged branches if a member may be too old to keep them."""
    log = verified.log
    last = last_record(verified)
    names = {
        key: operator.name for key, operator in log.operators.items() if operator.serial == serial
    }
    # Remove the longest branch, from its head back to the root. The other branches remain.
    side_branches = {signed.hash: signed for signed in (*log.records, *log.links)}
    key = last.hash if last else b""
    while key in side_branches:
        key = side_branches.pop(key).record.previous
    lines = [
        record_line(signed, operator_of=names.__getitem__)
        for signed in side_branches.values()
        if signed.record.signed_by in names and subject_of(signed.record.statement)
    ]
    if not lines:
        return ""
    members = (node for node in read_status()["nodes"] if node["state"] not in DEPARTED_STATES)
    versions = ((node["name"], node["version"] or "0.0.0") for node in members)
    if not (older := who_lacks(Feature.MERGES, versions)):
        return ""
    return (
        f"{shortened_list(older)} may run an agent older than {Feature.MERGES.version}, which "
        f"discards a revoked key's concurrent commands ({shortened_list(lines)})"
    )
