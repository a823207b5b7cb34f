"""Freezes and unfreezes racks. Both are records in the operator log, which reach absent nodes."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from cluster.base.ids import RackId
from cluster.identity.operator_records import NOTE_CHARACTERS_MAX
from cluster.rack.conditions import ConditionKind
from cluster.rack.freeze import (
    FreezeCommand,
    UnfreezeCommand,
    active_freezes,
    encode_freeze_command,
    freeze_of,
)
from esnode.federation.freeze_status import is_too_old
from esnode.federation.status_rows import LIVE_STATES
from esnode.inputs.errors import shortened
from esnode.sdk._context import PowerContext, fetch_context
from esnode.sdk._errors import Incomplete, InvalidRequest, LogChanged, NotAllowed
from esnode.sdk._log import log_heads
from esnode.sdk._plan import Plan, Run
from esnode.sdk._session import Session

_NAMES_MAX = 8
_Node = dict[str, Any]


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class FreezePlan(Plan):
    """A freeze or its end. It is valid whatever else is signed meanwhile."""

    rack: RackId | None
    """None for the cluster."""
    is_freezing: bool
    command: FreezeCommand | UnfreezeCommand | None
    """None if there is nothing to sign. The nodes' confirmations are still awaited."""

    def _execute(self, run: Run) -> bool:
        if self.command is not None:
            run.append("freeze", encode_freeze_command(self.command))
        verb, nodes = "frozen" if self.is_freezing else "unfrozen", list[_Node]()

        def check() -> tuple[bool, str]:
            nodes[:] = self._read_nodes(run.session)
            able = [n for n in nodes if n["state"] in LIVE_STATES and not is_too_old(n["version"])]
            waiting = [node for node in able if not self._has_followed(node)]
            line = f"{len(able) - len(waiting)} of {len(able)} nodes are {verb}"
            return not waiting, line + (f", waiting for {_names(waiting)}" if waiting else "")

        is_confirmed = run.confirm(
            check,
            f"not every node is {verb} yet",
            "the record stays in force; see `esnode cluster alerts`",
        )
        if self.is_freezing and (older := [one for one in nodes if is_too_old(one["version"])]):
            raise Incomplete(f"the other nodes are frozen, but {_too_old(older)}")
        return is_confirmed

    def _read_nodes(self, session: Session) -> list[_Node]:
        """Return the nodes in scope, after checking that the change still stands."""
        nodes = _nodes_in(session.status(), self.rack)
        freezes = active_freezes(session.read_log().log)
        for rack in {node["rack"] for node in nodes}:
            if (freeze_of(freezes, rack) is not None) != self.is_freezing:
                change = "unfrozen" if self.is_freezing else "frozen"
                raise LogChanged(f"another command has {change} {rack}; see `esnode cluster log`")
        return nodes

    def _has_followed(self, node: _Node) -> bool:
        flags = node["flags"] or ()
        if not self.is_freezing:
            return ConditionKind.FROZEN not in flags
        return ConditionKind.FROZEN in flags and ConditionKind.FREEZE_PENDING not in flags


def plan_freeze(session: Session, rack: str | None, reason: str) -> FreezePlan:
    """Plan the freeze of a rack, or with None of the cluster."""
    reason = " ".join(reason.split())
    if not (0 < len(reason) <= NOTE_CHARACTERS_MAX and reason.isprintable()):
        raise InvalidRequest(f"--reason needs 1 to {NOTE_CHARACTERS_MAX} printable characters")
    context, scope = _read_scope(session, rack)
    freezes = active_freezes(context.log.log)
    whole = (one for one in freezes if one.rack is None and not one.except_racks)
    earlier = next(whole, None) if scope is None else freeze_of(freezes, scope)
    warnings = [*context.warnings, *_gaps(context, _nodes_in(session.status(), scope))]
    if earlier is not None:
        warnings.insert(0, f"already frozen by {earlier.operator} ({earlier.reason})")
    step = f"freeze {_place(scope)}: fix GPU limits; stop trading, migration and policies"
    return FreezePlan(
        steps=() if earlier else (step,),
        warnings=tuple(warnings),
        log_heads=log_heads(context.log),
        rack=scope,
        is_freezing=True,
        command=None if earlier else FreezeCommand(rack=scope, reason=reason),
    )


def plan_unfreeze(session: Session, rack: str | None) -> FreezePlan:
    """Plan the end of every freeze of a rack, or with None of all racks."""
    context, scope = _read_scope(session, rack)
    lifted = tuple(
        one.hash for one in active_freezes(context.log.log) if scope is None or one.covers(scope)
    )
    step = f"unfreeze {_place(scope)}: resume trading, migration and policies"
    return FreezePlan(
        steps=(step,) if lifted else (),
        warnings=context.warnings,
        log_heads=log_heads(context.log),
        rack=scope,
        is_freezing=False,
        command=UnfreezeCommand(rack=scope, lifted=lifted) if lifted else None,
    )


def _read_scope(session: Session, rack: str | None) -> tuple[PowerContext, RackId | None]:
    """Check that the rack exists, and that the key may change it."""
    context = fetch_context(session)
    name = None if rack is None else rack.lower().removeprefix("rack:")
    frozen = (one.rack for one in active_freezes(context.log.log) if one.rack)
    known = sorted({*context.rack_domains, *frozen})
    if name is not None and name not in known:
        raise InvalidRequest(f"unknown rack {shortened(name)!r}; the racks are {', '.join(known)}")
    try:
        session.require_operator(name)
    except NotAllowed as error:
        own = session.keys.operator_keys
        if name is None and own and own.operator.permissions.role == "operator":
            raise NotAllowed(f"{error}; name a rack with --rack") from None
        raise
    return context, None if name is None else RackId(name)


def _gaps(context: PowerContext, nodes: Sequence[_Node]) -> Iterator[str]:
    """Describe where a freeze does less than it promises."""
    covered = {node.hex() for config in context.domain_configs.values() for node in config.holders}
    budgeted = {node["rack"] for node in nodes if node["id"] in covered}
    for rack in sorted({node["rack"] for node in nodes} - budgeted):
        yield f"{rack} has no power budget: its automatic actions stop, but its GPU limits stay"
    if older := [node for node in nodes if is_too_old(node["version"])]:
        yield _too_old(older)
    if observing := [node for node in nodes if "observe:power" in (node["flags"] or ())]:
        yield f'no limit is written where power_control = "observe": {_names(observing)}'
    if down := [node for node in nodes if node["state"] == "failed"]:
        yield (
            f"not reachable: {_names(down)}. A node freezes when it returns; until then it keeps "
            "its allocation, which can hold the limits of the others lower"
        )


def _too_old(nodes: Sequence[_Node]) -> str:
    return (
        f"agents older than 0.4.0 cannot follow a freeze: {_names(nodes)}. They stay within the "
        "budget, but keep trading power and acting automatically; upgrade them"
    )


def _nodes_in(status: dict[str, Any], rack: str | None) -> list[_Node]:
    members = (node for node in status["nodes"] if node["state"] not in ("left", "removed"))
    return [node for node in members if rack in (None, node["rack"])]


def _place(rack: str | None) -> str:
    return "the cluster" if rack is None else f"rack {rack}"


def _names(nodes: Sequence[_Node]) -> str:
    names = [node["name"] for node in nodes]
    more = f" and {len(names) - _NAMES_MAX} more" if len(names) > _NAMES_MAX else ""
    return ", ".join(names[:_NAMES_MAX]) + more
