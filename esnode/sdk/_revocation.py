"""Finds the commands that older agents would discard when an operator's key is revoked."""

from collections.abc import Callable, Mapping
from typing import Any

from cluster.identity._log_history import subject_of
from esnode.federation.operator_text import record_line
from esnode.inputs.errors import shortened_list
from esnode.readings._features import Feature, who_lacks
from esnode.sdk._log import VerifiedLog, last_record


def revocation_loss(
    verified: VerifiedLog, serial: int, read_status: Callable[[], Mapping[str, Any]]
) -> str:
    """Describe the key's commands on merged branches if a member may be too old to keep them."""
    log = verified.log
    last = last_record(verified)
    names = {key: one.name for key, one in log.operators.items() if one.serial == serial}
    aside = {signed.hash: signed for signed in (*log.records, *log.links)}
    key = last.hash if last else b""
    while key in aside:
        key = aside.pop(key).record.previous
    lines = [
        record_line(signed, operator_of=names.__getitem__)
        for signed in aside.values()
        if signed.record.signed_by in names and subject_of(signed.record.statement)
    ]
    if not lines:
        return ""
    members = (one for one in read_status()["nodes"] if one["state"] not in ("left", "removed"))
    versions = ((node["name"], node["version"] or "0.0.0") for node in members)
    if not (older := who_lacks(Feature.MERGES, versions)):
        return ""
    return (
        f"{shortened_list(older)} may run an agent older than {Feature.MERGES.version}, which "
        f"discards a revoked key's concurrent commands ({shortened_list(lines)})"
    )
