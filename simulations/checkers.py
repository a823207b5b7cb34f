"""Membership invariants, checked after every event.

1. No datagram exceeds the size limit.
2. No healthy node marks a healthy, reachable node as failed.
3. Every version, address and state held for a node was signed by that node's key.
4. A removed node is not listed as active one second after the record arrives.
5. Admissions respect invite use limits and approval requirements.
6. No node lists a node that the scenario has barred.

Rule 3 scans whole views: on each digest change in small fleets, and round-robin within a budget in
all fleets. Checks are read-only and use only the cores' public API.
"""

from collections import Counter

from cluster.base.fields import DecodeError
from cluster.base.ids import NodeId
from cluster.base.members import MemberState
from cluster.base.structs import dataclass
from cluster.gossip.effects import MemberChanged
from cluster.gossip.messages import Address, Version
from cluster.gossip.settings import DATAGRAM_BYTES_MAX
from cluster.gossip.statements import read_member, read_state
from cluster.gossip.view import MemberView
from simulations.fleet import Fleet
from simulations.node import Node
from simulations.observations import view_of

_SMALL_COUNT = 64
_MEMBERS_PER_SECOND = 5_000
_MEMBERS_AT_THE_END = 250_000
_REMOVED_SECONDS = 1.0
_VIOLATIONS_MAX = 100
_GONE = (MemberState.REMOVED, None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Violation:
    """An invariant violation."""

    at_seconds: float
    node: str
    what: str


class MembershipChecker:
    """Checks the membership invariants of one fleet, through the fleet's hooks.

    A scenario says what it expects: `excuse` for the nodes that it breaks, and `bar` for those that
    must stay out. Violations are collected and do not end the run.
    """

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._witness = fleet.witness
        self._excused: dict[NodeId, None] = {}
        self._barred: dict[NodeId, None] = {}
        self._digests: dict[int, int] = {}
        self._last_checked = 0
        self._addresses: dict[tuple[NodeId, Version], tuple[Address | None, ...]] = {}
        self.violations: list[Violation] = []
        self.violations_total = 0
        self.events_total = 0
        hooks = fleet.hooks
        hooks.sent.append(self._check_size)
        hooks.changed.append(self._check_change)
        hooks.removed.append(self._expect_removal)
        hooks.learned.append(self._check_admitted)
        hooks.stepped.append(self._check_step)
        fleet.world.after(1.0, self._check_periodically)

    def excuse(self, *nodes: Node) -> None:
        """Mark nodes as faulty, exempting failure reports by and about them."""
        for node in nodes:
            self._excused[node.node_id] = None

    def vouch(self, *nodes: Node) -> None:
        """Mark nodes as healthy again."""
        for node in nodes:
            self._excused.pop(node.node_id, None)

    def bar(self, *nodes: Node) -> None:
        """Treat any admission of these nodes as a violation."""
        for node in nodes:
            self._barred[node.node_id] = None

    def unbar(self, *nodes: Node) -> None:
        """Allow these nodes to be admitted again."""
        for node in nodes:
            self._barred.pop(node.node_id, None)

    def is_well(self, node: Node) -> bool:
        """Return whether the scenario considers the node healthy."""
        return node.node_id not in self._excused

    def accuse(self, node: str, what: str) -> None:
        """Record a violation."""
        self.violations_total += 1
        if len(self.violations) < _VIOLATIONS_MAX:
            when = round(self._fleet.now, 6)
            self.violations.append(Violation(at_seconds=when, node=node, what=what))

    def check_all(self) -> None:
        """Check every node's view, or as many as the budget allows."""
        running = self._fleet.running
        self._check_next_views(min(len(running), 1 + _MEMBERS_AT_THE_END // max(1, len(running))))

    def check_beliefs(self, node: Node) -> None:
        """Check that everything in a node's view was signed by its subject."""
        for member in view_of(self._fleet, node).members:
            self._check_belief(node, member)

    def _check_size(self, node: Node, to: Address, datagram: bytes) -> None:
        if len(datagram) > DATAGRAM_BYTES_MAX:
            self.accuse(node.name, f"sent {len(datagram)} bytes in one datagram to {to}")

    def _check_change(self, node: Node, change: MemberChanged) -> None:
        if change.node_id in self._barred:
            name = self._fleet.by_id[change.node_id].name
            self.accuse(node.name, f"lists barred node {name}: {change.reason}")
        subject = self._fleet.by_id.get(change.node_id)
        if subject is None or change.after is not MemberState.FAILED:
            return
        if not self.is_well(node) or not self.is_well(subject):
            return
        if self._fleet.network.is_open(node.address, subject.address):
            what = f"marked healthy, reachable node {subject.name} as failed: {change.reason}"
            self.accuse(node.name, what)

    def _expect_removal(self, node: Node, subject: NodeId) -> None:
        self._fleet.world.after(_REMOVED_SECONDS, self._check_removal, node, subject, node.epoch)

    def _check_removal(self, node: Node, subject: NodeId, epoch: int) -> None:
        if node.core is None or node.epoch != epoch:
            return
        member = view_of(self._fleet, node).get(subject)
        if member is not None and member.status not in _GONE:
            name = self._fleet.by_id[subject].name
            self.accuse(node.name, f"lists removed node {name} as {member.status}")
        self._fleet.world.after(_REMOVED_SECONDS, self._check_removal, node, subject, epoch)

    def _check_admitted(self, node: Node) -> None:
        authority = self._fleet.office
        if authority is None or node.core is None:
            return
        admissions: Counter[int] = Counter()
        for node_id, identity in node.peer.roster.identities().items():
            serial = identity.rights.serial
            if (node_id, serial) in authority.approved:
                continue
            admissions[serial] += 1
            if serial in authority.unapproved:
                what = f"admitted {identity.name} without operator approval"
                self.accuse(node.name, what)
        for serial, uses in authority.uses.items():
            if admissions[serial] > uses:
                what = f"admitted {admissions[serial]} nodes on an invite for {uses}"
                self.accuse(node.name, what)

    def _check_step(self, node: Node) -> None:
        self.events_total += 1
        if len(self._fleet.nodes) > _SMALL_COUNT or node.gossip is None:
            return
        digest = node.gossip.digest
        if self._digests.get(node.number) != digest:
            self._digests[node.number] = digest
            self.check_beliefs(node)

    def _check_periodically(self) -> None:
        count = len(self._fleet.nodes)
        self._check_next_views(min(count, max(1, _MEMBERS_PER_SECOND // count)))
        self._fleet.world.after(1.0, self._check_periodically)

    def _check_next_views(self, count: int) -> None:
        running = self._fleet.running
        for _ in range(count):
            self._last_checked = (self._last_checked + 1) % max(1, len(running))
            if running:
                self.check_beliefs(running[self._last_checked])

    def _announced_addresses(self, node_id: NodeId, version: Version) -> tuple[Address | None, ...]:
        bodies = self._witness.bodies(node_id, version, is_state=False)
        known = self._addresses.get((node_id, version))
        if known is None or len(known) != len(bodies):
            known = self._addresses[node_id, version] = tuple(_address(body) for body in bodies)
        return known

    def _check_belief(self, node: Node, member: MemberView) -> None:
        subject = self._fleet.by_id.get(member.node_id)
        if subject is None:
            self.accuse(node.name, f"lists nonexistent node {member.name}")
            return
        if member.node_id in self._barred:
            self.accuse(node.name, f"lists barred node {subject.name}")
        newest = self._witness.newest(member.node_id)
        if newest is None or member.version > newest:
            what = f"holds version {member.version} of {subject.name}, whose key signed at most"
            self.accuse(node.name, f"{what} {newest}")
            return
        announced = self._announced_addresses(member.node_id, member.version)
        if member.status is not MemberState.LEFT and member.address not in announced:
            what = f"has {subject.name} at {member.address}, which its key never signed"
            self.accuse(node.name, what)
        if member.state is not None:
            states = self._witness.bodies(member.node_id, member.state_version, is_state=True)
            if not any(_contains_state(body, member.state) for body in states):
                self.accuse(node.name, f"has a state of {subject.name} that its key never signed")


def _address(body: bytes) -> Address | None:
    try:
        addresses = read_member(body).addresses
    except DecodeError:
        # A leave statement has no address.
        return None
    return addresses[0] if addresses else None


def _contains_state(body: bytes, state: bytes) -> bool:
    try:
        return read_state(body) == state
    except DecodeError:
        return False
