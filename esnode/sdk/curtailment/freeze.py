"""Freezes and unfreezes racks. Both are records in the operator log, which reach absent nodes.

A freeze fixes a rack's GPU limits, and stops power trading between its nodes, job migration and
policies. It applies to one rack or to the whole cluster. A row or feed is frozen with one record
for each of its racks.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import filterfalse

from cluster.base.ids import RackId
from cluster.base.members import CURRENT_MEMBER_STATES, MemberState
from cluster.identity.operator_records import NOTE_CHARACTERS_MAX
from cluster.power.declarations import leaves_of
from cluster.power.domain_ids import domain_argument, is_rack_domain
from cluster.power.freeze import (
    FreezeCommand,
    UnfreezeCommand,
    active_freezes,
    encode_freeze_command,
    freeze_of,
)
from cluster.power.units import PowerDomainId
from esnode.base.inputs.errors import shortened, shortened_list
from esnode.model.documents.cluster import MemberStatus
from esnode.power.budgets.nested_domains import racks_under
from esnode.power.site.names import name_in_file
from esnode.sdk.base.context import PowerContext, fetch_context
from esnode.sdk.base.errors import InvalidRequest, LogChanged, NotAllowed
from esnode.sdk.base.log import log_heads
from esnode.sdk.base.plan import Plan, Run
from esnode.sdk.base.rollout import FreezeGoal, members_in
from esnode.sdk.base.session import Session

_NAMES_MAX = 8


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class FreezePlan(Plan):
    """A freeze or its end. It is valid whatever else is signed meanwhile."""

    place: str
    """The cluster, a rack or a domain above racks, in words."""
    racks: tuple[RackId, ...] | None
    """None for the cluster."""
    is_freezing: bool
    commands: tuple[FreezeCommand | UnfreezeCommand, ...]
    """Empty if there is nothing to sign. The nodes' confirmations are still awaited."""
    known_racks: Collection[str] = ()
    """The racks that have nodes. For a cluster-wide plan, these are checked for later changes."""

    def _execute(self, run: Run) -> bool:
        for command in self.commands:
            statement = encode_freeze_command(command)
            is_last = command is self.commands[-1]
            run.append(f"freeze {command.rack}", statement, is_last=is_last)
        (result,) = run.wait_for(
            FreezeGoal(self.racks, self.is_freezing),
            failure=f"not every node is {'frozen' if self.is_freezing else 'unfrozen'} yet ({{}}); "
            "the record stays in force; see `esnode cluster alerts`",
            on_poll=lambda: self._check_current(run.session),
        )
        return result.holds

    def _check_current(self, session: Session) -> None:
        freezes = active_freezes(session.read_log().log)
        for rack in self.racks or self.known_racks:
            if (freeze_of(freezes, rack) is not None) != self.is_freezing:
                change = "unfrozen" if self.is_freezing else "frozen"
                raise LogChanged(f"another command has {change} {rack}; see `esnode cluster log`")


def plan_freeze(session: Session, rack: str | None, reason: str) -> FreezePlan:
    """Plan the freeze of a rack, of the racks of a domain, or with None of the cluster."""
    reason = " ".join(reason.split())
    if not (0 < len(reason) <= NOTE_CHARACTERS_MAX and reason.isprintable()):
        raise InvalidRequest(f"--reason needs 1 to {NOTE_CHARACTERS_MAX} printable characters")
    with session.snapshot([rack] if rack else ()):
        context, place, racks = _read_scope(session, rack)
        members = members_in(session.fetch("status", session.status), racks)
    freezes = active_freezes(context.log.log)
    cluster_freeze = next(
        (freeze for freeze in freezes if freeze.rack is None and not freeze.except_racks), None
    )
    # A scope is a rack, or None for the cluster.
    existing = {
        scope: freeze_of(freezes, scope) if scope else cluster_freeze for scope in racks or (None,)
    }
    notes = (
        f"already frozen by operator '{freeze.operator}' ({freeze.reason})"
        for freeze in existing.values()
        if freeze
    )
    gaps = _gaps(context, members)

    # Only the scopes that are not frozen yet need a record.
    commands = tuple(
        FreezeCommand(rack=scope, reason=reason) for scope, freeze in existing.items() if not freeze
    )
    step = f"freeze {place}: fix GPU limits; stop trading, migration and policies"
    return FreezePlan(
        steps=(step,) if commands else (),
        warnings=(*dict.fromkeys(notes), *context.warnings, *gaps),
        log_heads=log_heads(context.log),
        place=place,
        racks=racks,
        is_freezing=True,
        known_racks={node["rack"] for node in members},
        commands=commands,
    )


def plan_unfreeze(session: Session, rack: str | None) -> FreezePlan:
    """Plan the end of every freeze of a rack, of a domain's racks, or with None of all racks."""
    with session.snapshot([rack] if rack else ()):
        context, place, racks = _read_scope(session, rack)
    freezes = active_freezes(context.log.log)
    commands = tuple(
        UnfreezeCommand(rack=scope, lifted=lifted)
        for scope in racks or (None,)
        if (
            lifted := tuple(
                freeze.hash for freeze in freezes if scope is None or freeze.covers(scope)
            )
        )
    )
    step = f"unfreeze {place}: resume trading, migration and policies"
    return FreezePlan(
        steps=(step,) if commands else (),
        warnings=context.warnings,
        log_heads=log_heads(context.log),
        place=place,
        racks=racks,
        is_freezing=False,
        known_racks={node.rack for node in context.machines if node.state in CURRENT_MEMBER_STATES},
        commands=commands,
    )


def _read_scope(
    session: Session, text: str | None
) -> tuple[PowerContext, str, tuple[RackId, ...] | None]:
    """Return a snapshot, the scope in words and its racks, which the key must be able to change."""
    context = fetch_context(session)
    if text is None:
        _require_operator(session, None)
        return context, "the cluster", None
    name = domain_argument(text.lower())
    frozen = (freeze.rack for freeze in active_freezes(context.log.log) if freeze.rack)
    known = sorted({*context.rack_domains, *frozen})
    racks = [name] if name in known else _racks_of(context, context.domain_name(name))
    if not racks:
        domains = (*context.divided_domains, *filterfalse(is_rack_domain, context.domain_configs))
        message = (
            f"unknown rack {shortened(name)!r}; the racks are {shortened_list(known, _NAMES_MAX)}"
        )
        if domains:
            domain_names = list(map(name_in_file, domains))
            message += f", and the domains {shortened_list(domain_names, _NAMES_MAX)}"
        raise InvalidRequest(message)
    for rack in racks:
        _require_operator(session, rack)
    place = f"rack {name}" if name in known else f"{name} ({shortened_list(racks, _NAMES_MAX)})"
    return context, place, tuple(map(RackId, racks))


def _racks_of(context: PowerContext, domain_id: str) -> list[str]:
    """Return the racks that have a node in a domain, or that count in it as a whole."""
    racks: set[str] = set()
    for leaf in leaves_of(PowerDomainId(domain_id), context.divided_domains):
        if (config := context.domain_configs.get(leaf)) is not None:
            holders = set(config.holders)
            racks.update(node.rack for node in context.machines if node.node_id in holders)
            racks.update(racks_under(config, context.machines))
    return sorted(racks)


def _require_operator(session: Session, name: str | None) -> None:
    try:
        session.require_operator(name)
    except NotAllowed as error:
        keys = session.keys.operator_keys
        if name is None and keys and keys.operator.permissions.role == "operator":
            raise NotAllowed(f"{error}; name a rack with --rack") from None
        raise


def _gaps(context: PowerContext, nodes: Sequence[MemberStatus]) -> Iterator[str]:
    """Describe where a freeze does less than it promises."""
    covered = {node.hex() for config in context.domain_configs.values() for node in config.holders}
    budgeted = {node["rack"] for node in nodes if node["id"] in covered}
    for rack in sorted({node["rack"] for node in nodes} - budgeted):
        yield f"{rack} has no power budget: its automatic actions stop, but its GPU limits stay"
    if observing := [node for node in nodes if "observe:power" in (node["flags"] or ())]:
        yield f'no limit is written where power_control = "observe": {_names(observing)}'
    if down := [node for node in nodes if node["state"] == MemberState.FAILED]:
        yield (
            f"not reachable: {_names(down)}. A node freezes when it returns; until then it keeps "
            "its allocation, which can hold the limits of the others lower"
        )


def _names(nodes: Sequence[MemberStatus]) -> str:
    return shortened_list([node["name"] for node in nodes], _NAMES_MAX)
