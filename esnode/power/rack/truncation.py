"""Truncates ledger rows to fit a datagram or gossip state.

A *row* is a node's report of its account in a power budget. Its *promises* and *credits* describe
the node's transfers to and from each peer, so the row grows with the number of peers.

Only promises, credits and the gang, which are advisory, are dropped. A row that is still too large
is not sent.
"""

from cluster.base.structs import replace
from cluster.power.domain_ids import is_rack_domain
from cluster.power.ledger.messages import (
    MESSAGE_BYTES_MAX,
    AccountUpdate,
    Grant,
    Message,
    Receipt,
    encode_message,
)
from cluster.power.rows import AccountReport
from cluster.power.units import PowerDomainId
from cluster.status.model import NodeState
from cluster.status.wire import STATE_BYTES_MAX, encode_node_state

_ENTRY_COUNTS = (24, 12, 6, 3, 1, 0)
"""Successive limits on the number of promises and credits."""


def fit_message(domain_id: PowerDomainId, message: Message) -> bytes | None:
    """Encode a message to fit a datagram, or return None if impossible."""
    for count in _ENTRY_COUNTS:
        if isinstance(message, AccountUpdate | Grant | Receipt):
            message = replace(message, row=truncate_row(message.row, count))
        data = encode_message(domain_id, message)
        if len(data) <= MESSAGE_BYTES_MAX:
            return data
    return None


def fit_state(state: NodeState, rows: tuple[tuple[PowerDomainId, AccountReport], ...]) -> NodeState:
    """Add the rows to the state, truncated to fit."""
    for count in _ENTRY_COUNTS:
        cut = tuple((domain_id, truncate_row(row, count)) for domain_id, row in rows)
        reported = replace(state, power_rows=cut)
        if len(encode_node_state(reported)) <= STATE_BYTES_MAX:
            return reported
    if (rows or state.meters or state.domain_meters) and (state.gpus or state.flags):
        # Accounts and meters protect the budget, so drop the GPUs' details, and then the flags.
        # The first retry drops the GPUs, and each further retry drops one flag from the end.
        flags = state.flags if state.gpus else state.flags[:-1]
        return fit_state(replace(state, gpus=(), flags=flags), rows)
    if reporting := [meter for meter in state.meters if meter.currents]:
        # The accounts enforce the budgets, and the currents only check them.
        longest = max(reporting, key=lambda meter: len(meter.currents))
        meters = (replace(one, currents=b"") if one is longest else one for one in state.meters)
        return fit_state(replace(state, meters=tuple(meters)), rows)
    if any(row.demand.gang for _, row in rows):
        # The gang only fine-tunes a job's watts, whereas a node without a row counts as silent.
        return fit_state(state, tuple((domain_id, _without_gang(row)) for domain_id, row in rows))
    if rows:
        rack_first = sorted(rows, key=lambda entry: not is_rack_domain(entry[0]))
        return fit_state(state, tuple(rack_first[:-1]))
    return state


def _without_gang(row: AccountReport) -> AccountReport:
    return replace(row, demand=replace(row.demand, gang=""))


def truncate_row(row: AccountReport, count: int) -> AccountReport:
    """Return the row with at most `count` promises and `count` credits."""
    if len(row.promises) <= count and len(row.credits) <= count:
        return row
    return replace(row, promises=row.promises[:count], credits=row.credits[:count])
