"""One-line descriptions of operator records for events, logs and the CLI.

An operator record is a signed cluster-wide command. Commands about power and jobs are stored as an
`OpaqueCommand`, a kind and an encoded body, so that agents can relay kinds that they do not know. A
*detached* record, which is outside the log's hash chain, adds or cancels a temporary power limit.
"""

from collections.abc import Callable

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId, OperatorId, parse_node_name
from cluster.identity.keyring import read_certificate
from cluster.identity.limit_records import LimitCancelled, decode_limit_command, limit_id
from cluster.identity.log_history import MERGE_KIND
from cluster.identity.operator_records import (
    CertificateRevoked,
    NameForgotten,
    NodeApproved,
    NodeRemoved,
    NodeRevoked,
    OpaqueCommand,
    OperatorAdded,
    SignedRecord,
)
from cluster.migration import queue_rules
from cluster.migration.cancellation import is_cancellation
from cluster.migration.commands import KINDS as WORK_KINDS
from cluster.migration.commands import Drain, GpuDrain, Reclaim, decode_workload_command
from cluster.power.declarations import DECLARATION_KIND, decode_declaration
from cluster.power.domain_ids import domain_id_of
from cluster.power.freeze import FREEZE_KIND, FreezeCommand, decode_freeze_command
from cluster.power.ledger.commands import (
    KINDS,
    RELEASE_EVIDENCE,
    BudgetSet,
    ChangeFinished,
    ChangePrepared,
    GenesisCommand,
    JoinCommand,
    RetireCommand,
    decode_power_command,
)
from cluster.power.ledger.fallback import FALLBACK_KIND, decode_fallback
from cluster.power.ledger.layout import change_text
from cluster.power.ledger.portions import PORTIONS_KIND, decode_portions
from cluster.power.units import WATTS_MAX
from esnode.base.inputs.errors import shortened_list
from esnode.base.text import watts_text
from esnode.base.times import utc_text
from esnode.federation import profile_records, rate_records
from esnode.power.wiring.ids import is_circuit_domain
from esnode.power.wiring.intent import INTENT_KIND, decode_intent
from esnode.power.wiring.record import WIRING_KIND, decode_wiring

NodeNameLookup = Callable[[NodeId], str]
"""Maps a node ID to its name, or to the short ID if the name is unknown."""
OperatorNameLookup = Callable[[OperatorId], str]
"""Maps a signer's ID to its name, or to the short ID if the name is unknown."""


def record_line(
    signed: SignedRecord,
    name_of: NodeNameLookup | None = None,
    operator_of: OperatorNameLookup | None = None,
) -> str:
    """Describe an operator record with its sequence number and signer."""
    record = signed.record
    node_name = name_of or (lambda node_id: node_id.short)
    signer = operator_of(record.signed_by) if operator_of else record.signed_by.short
    if signed.is_detached:
        return _describe_limit_record(signed, signer)
    statement = describe_statement(signed, node_name)
    return f"record {record.sequence} by operator '{signer}': {statement}"


def _describe_limit_record(signed: SignedRecord, signer: str) -> str:
    """Describe a detached record, which was validated when it was accepted."""
    command = decode_limit_command(signed.record.statement)
    if isinstance(command, LimitCancelled):
        return f"limit {limit_id(command.limit_hash)} cancelled by operator '{signer}'"
    racks = command.rack_watts
    start, seconds, days = command.periods[0]
    # A domain other than a rack has its kind in its name, such as "row:a".
    names = [name if ":" in name else f"rack {name}" for name, _ in racks]
    noun = "domains" if any(":" in name for name in names) else "racks"
    where = names[0] if len(names) == 1 else f"{len(names)} {noun}"
    daily = ", daily" if days > 1 or len(command.periods) > 1 else ""
    rehearsal = ", to rehearse a lost feed" if command.is_lost_feed else ""
    return (
        f"limit {limit_id(signed.hash)} added by operator '{signer}': "
        f"{watts_text(sum(watts for _, watts in racks))} "
        f"for {where} from {utc_text(start)} until {utc_text(start + seconds)}{daily}{rehearsal}"
        f"{_note_suffix(command.reason)}"
    )


def describe_statement(signed: SignedRecord, name_of: NodeNameLookup) -> str:
    """Describe a record's command, without its number and its signer."""
    match signed.record.statement:
        case OperatorAdded(certificate_der=der):
            return f"registered {_operator_key(der)}"
        case NodeApproved(node_id=node_id):
            return f"node {name_of(node_id)} was approved"
        case NodeRemoved(node_id=node_id):
            return f"node {name_of(node_id)} was removed"
        case NodeRevoked(node_id=node_id, note=note):
            return f"the key of node {name_of(node_id)} was revoked{_note_suffix(note)}"
        case CertificateRevoked(serial=serial, note=note):
            return f"certificate {serial:x} was revoked{_note_suffix(note)}"
        case NameForgotten(name=name, node_id=node_id):
            return f"the name {name} was released from node {node_id.short}"
        case OpaqueCommand(kind=kind, body=body) if kind in KINDS:
            return _describe_power_command(kind, body, name_of)
        case OpaqueCommand(kind=kind, body=body) if kind in WORK_KINDS:
            return _describe_job_command(kind, body, name_of)
        case OpaqueCommand(kind=queue_rules.KIND, body=body):
            return _describe_queue_change(body)
        case OpaqueCommand(kind=kind, body=body) if kind == FREEZE_KIND:
            return _describe_freeze_command(body)
        case OpaqueCommand(kind=kind, body=body) if kind == DECLARATION_KIND:
            return _describe_declaration(body)
        case OpaqueCommand(kind=kind, body=body) if kind == FALLBACK_KIND:
            return _describe_fallback(body)
        case OpaqueCommand(kind=kind, body=body) if kind == WIRING_KIND:
            return _describe_wiring(body)
        case OpaqueCommand(kind=kind, body=body) if kind == PORTIONS_KIND:
            return _describe_portions(body, name_of)
        case OpaqueCommand(kind=kind, body=body) if kind == INTENT_KIND:
            return _describe_intent(body)
        case OpaqueCommand(kind=kind) if kind == MERGE_KIND:
            return "concurrent commands were merged"
        case OpaqueCommand(kind=profile_records.KIND, body=body):
            return profile_records.describe_profile_record(body)
        case OpaqueCommand(kind=rate_records.KIND, body=body):
            return rate_records.describe_rate_record(body)
        case OpaqueCommand(kind=kind):
            return f"{kind} (not supported by this version)"


def _describe_power_command(kind: str, body: bytes, name_of: NodeNameLookup) -> str:
    """Describe a rack power command."""
    try:
        command = decode_power_command(kind, body)
    except Malformed as error:
        return f"malformed {kind}, ignored ({error})"
    match command:
        case GenesisCommand(domain_id=domain_id, budget_watts=watts, slots=slots):
            count = "1 slot" if len(slots) == 1 else f"{len(slots)} slots"
            return f"power budget of {domain_id} was created with {watts_text(watts)} and {count}"
        case BudgetSet(domain_id=domain_id, budget_watts=watts, settles=settles):
            fork_note = ", which resolves a fork of the operator log" if settles else ""
            if watts == WATTS_MAX:
                return f"the budget of {domain_id} was removed{fork_note}"
            peak = (
                ""
                if command.peak_watts is None
                else f" with a peak of {watts_text(command.peak_watts)}"
            )
            return f"the budget of {domain_id} is {watts_text(watts)}{peak}{fork_note}"
        case JoinCommand(domain_id=domain_id, node_id=node_id, slot=slot):
            return f"node {name_of(node_id)} was assigned to slot {slot} of {domain_id}"
        # A reset has a tuple of tokens, which is empty in the record that begins it.
        case RetireCommand(domain_id=domain_id, reset_tokens=tuple() as tokens, retired=retired):
            nodes = f"; powered off: {', '.join(map(name_of, retired))}" if retired else ""
            return (
                f"reset of the ledgers of {domain_id} {'completed' if tokens else 'began'}{nodes}"
            )
        case RetireCommand(domain_id=domain_id, retired=retired, evidence=evidence):
            nodes = ", ".join(name_of(node_id) for node_id in retired)
            if evidence == RELEASE_EVIDENCE:
                subject = nodes if is_circuit_domain(domain_id) else f"the rack of {nodes}"
                return f"{subject} left {domain_id}"
            return f"{nodes} decommissioned from {domain_id} as powered off{_note_suffix(evidence)}"
        case ChangePrepared(domain_id=domain_id):
            return f"change to {domain_id} prepared: {change_text(command)}"
        case ChangeFinished(domain_id=domain_id, is_committed=is_committed):
            return f"change to {domain_id} {'committed' if is_committed else 'cancelled'}"


def _describe_queue_change(body: bytes) -> str:
    try:
        change = queue_rules.decode_queue_change(body)
    except Malformed as error:
        return f"malformed {queue_rules.KIND}, ignored ({error})"
    templates = {"gpu_count": "GPUs: {}", "priority": "priority: {}", "run_seconds": "seconds: {}"}
    limits = ["reset"] * change.is_reset + [
        templates[name].format("any" if value is None else f"{value:,}")
        for name, value in change.limits.items()
    ]
    parts = []
    if limits:
        parts.append(f"job limits of {change.user or 'every user'} changed ({', '.join(limits)})")
    if change.is_fair is not None:
        parts.append(f"the queue has the {'fair' if change.is_fair else 'submission'} order")
    return "; ".join(parts)


def _describe_fallback(body: bytes) -> str:
    try:
        domain_id, fallback = decode_fallback(body)
    except Malformed as error:
        return f"malformed {FALLBACK_KIND}, ignored ({error})"
    return f"the fallback of {domain_id} is {fallback or 'removed'}"


def _describe_wiring(body: bytes) -> str:
    try:
        owner, wiring = decode_wiring(body)
    except Malformed as error:
        return f"malformed {WIRING_KIND}, ignored ({error})"
    return f"the wiring of {domain_id_of(owner)} was recorded: {wiring.summary()}"


def _describe_portions(body: bytes, name_of: NodeNameLookup) -> str:
    try:
        domain_id, portions = decode_portions(body)
    except Malformed as error:
        return f"malformed {PORTIONS_KIND}, ignored ({error})"
    parts = [
        f"{portion.ratio:.0%} of {name_of(node)}" for node, portion in portions.by_node.items()
    ]
    return f"{domain_id} carries up to {shortened_list(parts) or 'all of each node'}"


def _describe_intent(body: bytes) -> str:
    try:
        is_open, racks = decode_intent(body)
    except Malformed as error:
        return f"malformed {INTENT_KIND}, ignored ({error})"
    return f"a change of the budgets of {shortened_list(racks)} {'began' if is_open else 'ended'}"


def _describe_declaration(body: bytes) -> str:
    try:
        declaration = decode_declaration(body)
    except Malformed as error:
        return f"malformed {DECLARATION_KIND}, ignored ({error})"
    if declaration.meters is not None:
        meters = ", ".join(declaration.meters) or "removed"
        return f"the meters of {declaration.domain_id} are {meters}"
    if not declaration.budget_watts:
        return f"{declaration.domain_id} is no longer divided"
    parts = f", divided among {len(declaration.parts)} parts" if declaration.parts else ""
    return (
        f"the site file gives {declaration.domain_id} {watts_text(declaration.budget_watts)}{parts}"
    )


def _describe_freeze_command(body: bytes) -> str:
    try:
        command = decode_freeze_command(body)
    except Malformed as error:
        return f"malformed {FREEZE_KIND}, ignored ({error})"
    place = "the cluster" if command.rack is None else f"rack {command.rack}"
    if isinstance(command, FreezeCommand):
        return f"{place} was frozen{_note_suffix(command.reason)}"
    return f"{place} was unfrozen"


def _describe_job_command(kind: str, body: bytes, name_of: NodeNameLookup) -> str:
    """Describe a drain or reclaim command."""
    try:
        command = decode_workload_command(kind, body)
    except Malformed as error:
        return f"malformed {kind}, ignored ({error})"
    match command:
        case Drain(node_id=node_id, is_on=True, reason=reason):
            return f"node {name_of(node_id)} is to be drained{_note_suffix(reason)}"
        case Drain(node_id=node_id):
            return f"node {name_of(node_id)} accepts jobs again"
        case GpuDrain(node_id=node_id, uuid=uuid, is_on=True, reason=reason):
            return f"{uuid} of node {name_of(node_id)} is to be drained{_note_suffix(reason)}"
        case GpuDrain(node_id=node_id, uuid=uuid):
            return f"{uuid} of node {name_of(node_id)} accepts jobs again"
        case Reclaim(job=job, from_node=source) as reclaim if is_cancellation(reclaim):
            return f"job {job} of the removed node {name_of(source)} was cancelled"
        case Reclaim(job=job, from_node=source, to_node=target, evidence=evidence):
            line = (
                f"job {job} was reassigned from powered-off {name_of(source)} to {name_of(target)}"
            )
            return line + _note_suffix(evidence)


def _operator_key(der: bytes) -> str:
    """Name the key of an operator certificate, which was verified with its record."""
    try:
        name = parse_node_name(read_certificate(der).common_name or "")
    except Malformed:
        return "an operator key without a name"
    return f'the operator key "{name}"'


def _note_suffix(note: str) -> str:
    return f" ({note})" if note else ""
