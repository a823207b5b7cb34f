"""Reads the power state of a cluster: snapshots for planning, and the documents of any rack.

The *power document* is an agent's response to `/v1/power`. It describes only the domains of which
that node is a member, so the state of any other domain is read from one of its members, through the
agent.
"""

import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import field
from typing import TYPE_CHECKING

from cluster.base.structs import base_dataclass
from esnode.base.clock import monotonic_seconds
from esnode.model.documents.cluster import ClusterStatus
from esnode.model.documents.power import NodePowerStatus
from esnode.model.documents.rack_power import PowerDocument, RackPowerStatus
from esnode.model.power_states import SlotState
from esnode.model.routes.power import RACK_POWER
from esnode.sdk.base.errors import InvalidRequest, parsing_response
from esnode.sdk.base.progress import POLL_SECONDS
from esnode.sdk.base.session import Session

if TYPE_CHECKING:
    from cluster.base.ids import NodeId
    from cluster.power.declarations import Declaration
    from cluster.power.ledger.domain_config import DomainConfig
    from cluster.power.units import PowerDomainId
    from esnode.client import AgentEndpoint
    from esnode.power.budgets.inventory import InventoryDomain, InventoryNode
    from esnode.sdk.base.log import VerifiedLog


REPORT_SECONDS = 5.0
"""How long to wait for the first report of a node that has just joined the cluster."""
_RELAY_SECONDS = 15.0
_SETTLES_MAX = 256
"""The most log heads that a budget record can name; more hashes would not fit a record."""


@base_dataclass(frozen=True, slots=True, kw_only=True)
class PowerContext:
    """A snapshot of the cluster state against which a power command is validated."""

    log: "VerifiedLog"
    domain_configs: "Mapping[PowerDomainId, DomainConfig]"
    """The signed budget, slots and members of each domain that has a budget."""
    machines: "tuple[InventoryNode, ...]"
    """The nodes of the cluster."""
    domains: "tuple[InventoryDomain, ...]"
    """The live state of the domains of which the queried agent is a member."""
    power: NodePowerStatus
    """The power document of the queried agent."""
    removed_configs: "Mapping[PowerDomainId, DomainConfig]" = field(default_factory=dict)
    """The domains whose budget was removed. Their slots are kept."""
    summarized_racks: Mapping[str, bool] = field(default_factory=dict)
    """The racks whose nodes `machines` omits, and whether each is known to be metered."""

    @property
    def all_domain_configs(self) -> "Mapping[PowerDomainId, DomainConfig]":
        """Like `domain_configs`, but including domains whose budget was removed."""
        return {**self.domain_configs, **self.removed_configs}

    @property
    def divided_domains(self) -> "dict[PowerDomainId, Declaration]":
        """The domains that are too large for one ledger, and are bounded by the budgets of their
        parts.
        """
        from cluster.power.declarations import divided_domains

        return divided_domains(self.log.log.records)

    @property
    def racks(self) -> tuple[str, ...]:
        """The racks that have nodes."""
        return tuple(
            dict.fromkeys([*(node.rack for node in self.machines), *self.summarized_racks])
        )

    @property
    def rack_domains(self) -> "dict[str, PowerDomainId]":
        """The power domain of each rack that has nodes or a budget, sorted by rack."""
        from cluster.power.domain_ids import domain_argument, is_rack_domain, rack_domain_id

        budgeted = map(domain_argument, filter(is_rack_domain, self.domain_configs))
        return {rack: rack_domain_id(rack) for rack in sorted({*self.racks, *budgeted})}

    @property
    def names(self) -> "dict[NodeId, str]":
        """Node names by ID."""
        return {node.node_id: node.name for node in self.machines}

    @property
    def other_ends(self) -> tuple[bytes, ...]:
        """Hashes of the log heads that the next record does not extend."""
        from esnode.sdk.base.log import other_heads

        return other_heads(self.log)

    def unsettled_ends(self, domain_id: "PowerDomainId") -> tuple[bytes, ...]:
        """Return the heads of a forked log that a new budget of this domain should override.

        The budget record names them, and so settles the fork for that domain. The heads that an
        earlier budget of the domain has named are left out.
        """
        from cluster.power.ledger.commands import BudgetSet, power_command_of

        ends = self.other_ends
        settled = {
            end
            for command in map(power_command_of, self.log.log.records if ends else ())
            if isinstance(command, BudgetSet) and command.settles and command.domain_id == domain_id
            for end in command.settles
        }
        return tuple(end for end in ends if end not in settled)[-_SETTLES_MAX:]

    @property
    def warnings(self) -> tuple[str, ...]:
        """One line for each fork of the log."""
        return tuple(fork.line for fork in self.log.log.open_forks)

    def domain_name(self, text: str) -> str:
        """Return the ID of the domain that the site file calls `text`; else `text` unchanged."""
        from esnode.power.site.names import resolve_name

        domain_ids = (*self.all_domain_configs, *self.divided_domains)
        return resolve_name(text, self.rack_domains, domain_ids)

    def member_domain(self, domain_id: "PowerDomainId") -> "InventoryDomain":
        """Return the state of a power domain of which the agent is a member."""
        from esnode.power.budgets.inventory import find_domain

        domain = find_domain(self.domains, domain_id)
        if domain is None:
            raise InvalidRequest(
                f"this node is not a member of {domain_id}: run the command on a member, or select "
                "one with --state-dir or --socket"
            )
        return domain


def read_power(endpoint: "AgentEndpoint") -> NodePowerStatus:
    """Fetch the agent's power document."""
    from esnode.client.routes import fetch
    from esnode.model.routes.power import NODE_POWER

    document = fetch(endpoint, NODE_POWER)
    # Read the fields that callers rely on, so that a missing one is reported here.
    with parsing_response(endpoint.shown):
        _ = document["node"], document["rack"], document["state"], document["gate"]["is_open"]
        _ = [
            (domain["currency"], domain["grade"], domain["slots"])
            for domain in document["currencies"]
        ]
    return document


def read_rack_power(endpoint: "AgentEndpoint", rack: str, local_rack: str) -> PowerDocument:
    """Fetch the power document of any rack. It lists no domain if none of its nodes answers."""
    from esnode.client import AgentRefused
    from esnode.client.routes import fetch
    from esnode.model.routes.power import RACK_POWER

    if rack == local_rack:
        return read_power(endpoint)
    try:
        return fetch(endpoint, RACK_POWER, rack)
    except AgentRefused as error:
        if error.status != 404:
            raise
        return _without_domains(rack)


def read_node_power(endpoint: "AgentEndpoint", node: "InventoryNode") -> NodePowerStatus | None:
    """Fetch the power document of another node through the agent; None if that fails."""
    from esnode.client import AgentRefused, AgentUnreachable
    from esnode.client.routes import fetch
    from esnode.model.routes.power import NODE_POWER

    try:
        return fetch(
            endpoint, NODE_POWER, node_id=node.node_id.hex(), timeout_seconds=_RELAY_SECONDS
        )
    except AgentRefused, AgentUnreachable:
        return None


def read_any_node_power(
    endpoint: "AgentEndpoint", nodes: "Iterable[InventoryNode]"
) -> NodePowerStatus | None:
    """Fetch the power document of one of these nodes; None if none answers."""
    for node in sorted(nodes, key=lambda node: not node.is_queried):
        if node.is_queried:
            return read_power(endpoint)
        if node.is_reporting and (power := read_node_power(endpoint, node)):
            return power
    return None


def read_first_power(endpoint: "AgentEndpoint", nodes: "Iterable[InventoryNode]") -> PowerDocument:
    """As `read_any_node_power`, for a caller that needs only the domains."""
    return read_any_node_power(endpoint, nodes) or _without_domains("")


def _without_domains(rack: str) -> RackPowerStatus:
    """Stand in for the document of a rack that is unknown, or does not answer."""
    return {
        "schema": RACK_POWER.schema,
        "rack": rack,
        "is_answered": False,
        "rack_meter": None,
        "is_governed": False,
        "currencies": [],
    }


def read_domain_power(
    session: Session, context: PowerContext, domain_id: "PowerDomainId"
) -> PowerDocument:
    """Fetch a power document that describes a domain, whether or not the agent is a member."""
    return session.fetch(domain_id, lambda: _read_domain_power(session, context, domain_id))


def _read_domain_power(
    session: Session, context: PowerContext, domain_id: "PowerDomainId"
) -> PowerDocument:
    from cluster.power.domain_ids import domain_argument, is_rack_domain

    if is_rack_domain(domain_id):
        return read_rack_power(session.endpoint, domain_argument(domain_id), context.power["rack"])
    config = context.all_domain_configs.get(domain_id)
    holders = set(config.holders if config else ())
    members = [node for node in context.machines if node.node_id in holders]
    power: PowerDocument
    if not members or any(domain.domain_id == domain_id for domain in context.domains):
        power = read_power(session.endpoint)
    else:
        power = read_first_power(session.endpoint, members)
    if is_complete_view(power, domain_id):
        return power
    whole = read_rack_power(session.endpoint, domain_id, "")
    return whole if whole["currencies"] else power


def is_complete_view(power: PowerDocument, domain_id: "PowerDomainId") -> bool:
    """Whether a node hears every member of a domain. A rack in shadow mode sends it no reports."""
    return any(
        all(slot["state"] != SlotState.MISSING for slot in domain["slots"])
        for domain in power["currencies"]
        if domain["currency"] == domain_id
    )


def fetch_context(session: Session) -> PowerContext:
    """Fetch a snapshot. The cluster status comes first, to detect keys of another cluster."""
    return session.fetch("context", lambda: _read_context(session))


def context_of_status(session: Session, status: ClusterStatus) -> PowerContext:
    """Complete a snapshot from a cluster status that may omit the nodes of healthy racks."""
    from cluster.base.structs import replace

    with session.snapshot():
        session.fetch("status", lambda: status)
        context = fetch_context(session)
    if "summarized_racks" not in status:
        return context
    grades = {rack["id"]: rack["domain"]["grade"] for rack in status["racks"] if "domain" in rack}
    summarized = {rack: grades.get(rack) == "A" for rack in status["summarized_racks"]}
    return replace(context, summarized_racks=summarized)


def _read_context(session: Session, *, is_fresh: bool = False) -> PowerContext:
    from cluster.base.errors import Malformed
    from cluster.power.ledger.domain_config import domain_configs_of
    from esnode.client import AgentRefused
    from esnode.power.budgets.inventory import read_domains

    _ = session.keys  # a problem with them is not the agent's
    try:
        with parsing_response(session.endpoint.shown):
            machines = session.machines(is_fresh=is_fresh)
            power = read_power(session.endpoint)
            domains = read_domains(power)
    except Malformed as error:
        raise AgentRefused(f"cannot parse the agent's response: {error}") from None
    log = session.read_log()
    configs = domain_configs_of(log.log, include_removed=True)
    for fork in log.log.open_forks:
        session.note(fork.line)
    return PowerContext(
        log=log,
        domain_configs={key: config for key, config in configs.items() if not config.is_removed},
        removed_configs={key: config for key, config in configs.items() if config.is_removed},
        machines=machines,
        domains=domains,
        power=power,
    )


def poll_context(
    session: Session, context: PowerContext, is_ready: Callable[[PowerContext], bool]
) -> PowerContext:
    """Poll the agent for a few seconds until `is_ready`; return the latest snapshot either way."""
    deadline = monotonic_seconds() + REPORT_SECONDS
    if not is_ready(context):
        session.report("status", "waiting for nodes to report their power range")
    while not is_ready(context) and monotonic_seconds() < deadline:
        time.sleep(POLL_SECONDS)
        context = session.fetch(
            "context", lambda: _read_context(session, is_fresh=True), is_fresh=True
        )
    return context


def member_state(
    session: Session, context: PowerContext, config: "DomainConfig"
) -> "InventoryDomain":
    """Return a domain's state from this node if it is a member, or else from another member."""
    from cluster.base.structs import replace
    from cluster.power.domain_ids import is_rack_domain
    from esnode.power.budgets.inventory import find_domain, read_domains

    known = _state_at_member(session, context, config)
    if is_rack_domain(config.domain_id):
        return known
    # Members hear nothing of a newcomer in a rack that has no member.
    power = read_rack_power(session.endpoint, config.domain_id, "")
    whole = find_domain(read_domains(power), config.domain_id)
    if whole is None:
        return known
    return replace(known, reporting_nodes=known.reporting_nodes | whole.reporting_nodes)


def _state_at_member(
    session: Session, context: PowerContext, config: "DomainConfig"
) -> "InventoryDomain":
    from esnode.power.budgets.errors import PowerCommandError
    from esnode.power.budgets.inventory import find_domain, read_domains

    known = find_domain(context.domains, config.domain_id)
    if known is not None and known.epoch is not None:
        return known
    for node in context.machines:
        if node.is_reporting and not node.is_queried and config.has_slot(node.node_id):
            power = read_first_power(session.endpoint, [node])
            known = find_domain(read_domains(power), config.domain_id)
            if known is not None and known.epoch is not None:
                return known
    raise PowerCommandError(
        f"no member of {config.domain_id} responds; if none will, see `esnode power reset --help`"
    )
