"""Operator roles and rack scopes, and which records each may sign."""

from collections.abc import Iterable
from enum import StrEnum

from cluster.base.codec import decode_document
from cluster.base.errors import Malformed
from cluster.base.ids import RackId
from cluster.base.structs import dataclass
from cluster.identity.operator_records import (
    NameForgotten,
    NodeRemoved,
    OpaqueCommand,
    OperatorStatement,
)

_NAMED_RACKS_MAX = 12


class OperatorRole(StrEnum):
    """Each role includes those before it. The values are stored in certificates."""

    CURTAIL = "curtail"
    OPERATOR = "operator"
    ADMIN = "admin"


@dataclass(frozen=True, slots=True, kw_only=True)
class Permissions:
    """What an operator key may do."""

    role: OperatorRole = OperatorRole.ADMIN
    racks: tuple[RackId, ...] = ()
    """Empty for the whole cluster, which an admin always has."""

    @property
    def is_restricted(self) -> bool:
        """Whether agents before 0.3.0 must reject the key."""
        return self.role is not OperatorRole.ADMIN

    @property
    def operates_cluster(self) -> bool:
        """Whether the key may act on jobs, nodes and policies, which belong to no one rack."""
        return self.role is not OperatorRole.CURTAIL and not self.racks

    def covers(self, racks: Iterable[str]) -> bool:
        """Whether all these racks are within the key's scope."""
        return not self.racks or all(rack in self.racks for rack in racks)

    def allows(self, statement: OperatorStatement) -> bool:
        """Whether the key may append this statement to the operator log."""
        if self.role is not OperatorRole.OPERATOR:
            return self.role is OperatorRole.ADMIN
        if not self.racks:
            return isinstance(statement, OpaqueCommand | NodeRemoved | NameForgotten)
        return _power_domain(statement) in [f"rack:{rack}" for rack in self.racks]

    def describe(self) -> str:
        """Return the role and scope, and what they permit."""
        scope = f" for {', '.join(self.racks)}" if self.racks else ""
        if len(self.racks) > _NAMED_RACKS_MAX:
            scope = f" for {len(self.racks)} racks ({self.racks[0]}, ..., {self.racks[-1]})"
        if self.role is OperatorRole.CURTAIL:
            may = "only add temporary limits and cancel its own"
        elif self.racks:
            may = "only change budgets, slots and temporary limits there"
        elif self.is_restricted:
            may = "not approve nodes or revoke keys"
        else:
            may = "sign any command"
        return f"role {self.role}{scope}, which may {may}"


def _power_domain(statement: OperatorStatement) -> object:
    """Return the first field of a power command, which names its domain; None for other records."""
    if not isinstance(statement, OpaqueCommand) or not statement.kind.startswith("power-"):
        return None
    try:
        return next(iter(decode_document(statement.body)), None)
    except Malformed:
        return None
