"""Drives simulated nodes: delivers inputs, executes effects in order and fires deadlines.

Datagrams pass through the real codec and authentication. With `has_records`, nodes are full peers
with certificates, admissions and operator records; otherwise they run only gossip, which is
cheaper.
"""

import math
import random
from collections.abc import Callable, Iterable, Sequence
from dataclasses import field

from cluster.base.ids import NodeId, NodeName, RackId
from cluster.base.signatures import KeyedHashKeyring, RandomBytes, Signer, Verifier
from cluster.base.structs import dataclass, replace
from cluster.gossip.effects import (
    Deliver,
    Equivocated,
    FetchCertificates,
    LeaveEnded,
    MemberChanged,
    OperatorRecordReceived,
    Paused,
    PersistEpoch,
    PersistHighWaterMarks,
    Rejected,
    Send,
)
from cluster.gossip.inputs import Datagram, Input, PortUnreachable
from cluster.gossip.member_identity import MemberIdentity
from cluster.gossip.messages import Address, Version
from cluster.gossip.settings import GossipSettings
from cluster.gossip.shared_baseline import EMPTY_BASELINE, SharedBaseline, build_baseline
from cluster.identity import operator_records
from cluster.identity.chains import IssuingRights
from cluster.identity.keyring import Ed25519Signer, Ed25519Verifier
from cluster.membership.peer import (
    Alarm,
    Effect,
    LocalNodeExcluded,
    OperatorRecordAccepted,
    Peer,
    PersistRecords,
    StartSync,
)
from cluster.membership.records import encode_membership_record
from simulations.authority import UNIX_BEGIN_SECONDS, SimulatedAuthority
from simulations.core import Core, enrol_all, make_core
from simulations.forgery import member_record
from simulations.network import Network
from simulations.node import SOCKET_BUFFER_COUNT, Clock, Node
from simulations.signature_log import SignatureLog
from simulations.streams import Streams
from simulations.world import World

_MILLION = 1_000_000
_OFFSET_SECONDS_MAX = 1e6
"""Maximum host uptime at the start of a run."""


class Keys:
    """Generates node keys and verifies both kinds of signature."""

    def __init__(self, *, are_real: bool = False) -> None:
        self._are_real = are_real
        self._hashed = KeyedHashKeyring()
        self._hashed_keys: dict[bytes, None] = {}
        self._real = Ed25519Verifier()

    def new_signer(self, random_bytes: RandomBytes) -> Signer:
        """Generate a node key."""
        if self._are_real:
            return Ed25519Signer.generate(random_bytes)
        signer = self._hashed.new_signer(random_bytes)
        self._hashed_keys[signer.public_key] = None
        return signer

    def verify(self, *, public_key: bytes, signature: bytes, message: bytes) -> bool:
        """Verify a keyed-hash or Ed25519 signature."""
        verifier = self._hashed if public_key in self._hashed_keys else self._real
        return verifier.verify(public_key=public_key, signature=signature, message=message)


@dataclass(slots=True)
class Hooks:
    """Callbacks by event type."""

    sent: list[Callable[[Node, Address, bytes], None]] = field(default_factory=list)
    """A node sent a datagram."""
    changed: list[Callable[[Node, MemberChanged], None]] = field(default_factory=list)
    """A member's status changed in a node's view."""
    removed: list[Callable[[Node, NodeId], None]] = field(default_factory=list)
    """A node received a removal record."""
    learned: list[Callable[[Node], None]] = field(default_factory=list)
    """A node persisted new membership records."""
    stepped: list[Callable[[Node], None]] = field(default_factory=list)
    """A node finished handling an input."""


class Fleet:
    """All nodes of a run, with their network and their virtual time.

    It does for each `Node` what the agent's I/O layer does for the real core. Inputs enter through
    `hand_in`, timers through `wake`, and a scenario's calls through `ask`. Each ends in `do`, which
    executes the core's effects and schedules its next deadline. `Streams` carries what would go
    over TCP, and checkers observe the run through `hooks`.
    """

    verifier: Verifier

    def __init__(
        self,
        count: int,
        *,
        seed: int = 1,
        rack_size: int = 10,
        settings: GossipSettings | None = None,
        has_states: bool = True,
        has_real_keys: bool = False,
        has_records: bool = False,
        drift_ppm: float = 0.0,
    ) -> None:
        self.world = World(seed)
        self.network = Network(self.world.chance("network"))
        self._broadcasts: set[bytes] = set()
        self.removals: dict[bytes, NodeId] = {}
        """Gossip-only fleets: the node that each operator record removes."""
        self.hooks = Hooks()
        self.changes_total = 0
        self.settings = settings or GossipSettings()
        self.has_states = has_states
        self._timing_rng = self.world.chance("moments")
        self.streams = Streams(
            self, world=self.world, network=self.network, chance=self.world.chance("streams")
        )
        keys = Keys(are_real=has_real_keys)
        self.verifier = keys
        self.witness = SignatureLog()
        chance = self.world.chance("keys")
        self.nodes = make_nodes(
            count,
            rack_size=rack_size,
            new_signer=lambda: self.witness.watch(keys.new_signer(chance.randbytes)),
            hardware=self.world.chance("hardware"),
            drift_ppm=drift_ppm,
        )
        self.office = (
            SimulatedAuthority(self.world.chance("office").randbytes) if has_records else None
        )
        if self.office is not None:
            enrol_all(self.nodes, self.office)
        self.by_address = {node.address: node for node in self.nodes}
        self.by_id = {node.node_id: node for node in self.nodes}

    @property
    def now(self) -> float:
        """Virtual time in seconds."""
        return self.world.now

    def run_for(self, seconds: float, until: Callable[[], bool] | None = None) -> bool:
        """Advance virtual time; stop early and return True once `until` holds."""
        return self.world.run_until(self.world.now + seconds, until)

    def local(self, node: Node) -> float:
        """Return the node's monotonic time."""
        return node.clock.local(self.world.now)

    @property
    def now_unix_seconds(self) -> int:
        """Wall-clock time, identical on all nodes."""
        return UNIX_BEGIN_SECONDS + int(self.world.now)

    @property
    def running(self) -> list[Node]:
        """Nodes that have a process, including paused ones."""
        return [node for node in self.nodes if node.core is not None]

    def start(self, node: Node, seeds: Iterable[Node] = ()) -> None:
        """Start a node from its persisted state."""
        known = SharedBaseline(identities=self.streams.introduced)
        self._boot(node, EMPTY_BASELINE if self.office else known, seeds)

    def begin_old(self, nodes: Sequence[Node] = (), *, seeds_count: int = 3) -> None:
        """Start the nodes (default: all) as an already converged cluster."""
        members = nodes or self.nodes
        introduced = {node.node_id: node.introduction for node in members}
        first = Version(epoch=1, sequence=1)
        baseline = build_baseline(introduced, [member_record(node, first) for node in members])
        if self.office is None:
            self.streams.introduced = introduced
        else:
            enrolled = [(node.identity, node.chain) for node in members]
            founder = members[0]
            records = self.office.old_records(enrolled, founder.identity, founder.signer)
            for node in members:
                node.records = list(records)
        for node in members:
            self._boot(node, baseline, members[:seeds_count])

    def _boot(self, node: Node, baseline: SharedBaseline, seeds: Iterable[Node]) -> None:
        node.epoch += 1
        node.seeds = tuple(seed.address for seed in seeds) or node.seeds
        node.is_paused = False
        node.is_host_up = True
        node.inbox.clear()
        node.statuses = {}
        node.assumed = baseline.indexes
        node.is_serving = False
        node.wake_seconds = math.inf
        core, node.gossip = make_core(
            node,
            office=self.office,
            verifier=self.verifier,
            rng=random.Random(f"node {self.world.seed} {node.number} {node.epoch}"),
            settings=self.settings,
            ground=baseline,
        )
        node.core = core
        now = self.local(node)
        if isinstance(core, Peer):
            self.streams.begin(node)
            self.do(node, core.start(now, now_unix_seconds=self.now_unix_seconds))
            self._notify_removed(node, tuple(core.roster.withdrawals()))
        else:
            self.do(node, core.start(now))
            if node.known:
                self.do(node, core.trust(node.known.values(), None, now))
        if self.has_states:
            self.world.after(self._timing_rng.random(), self._publish, node, core)

    def start_all(self, *, within_seconds: float = 0.1) -> None:
        """Start all nodes with the first as their only seed."""
        first, *others = self.nodes
        self.start(first)
        for node in others:
            self.world.after(self._timing_rng.random() * within_seconds, self.start, node, [first])

    def introduce_all(self) -> None:
        """Gossip-only fleets: give every node all public keys."""
        everybody = [node.introduction for node in self.nodes]
        address = self.nodes[0].address
        for node in self.nodes:
            node.known.update({identity.node_id: identity for identity in everybody})
            if node.gossip is not None:
                self.do(node, node.gossip.trust(everybody, address, self.local(node)))

    def ask(self, node: Node, request: Callable[[Core, float], Sequence[Effect]]) -> None:
        """Call a method of the node's core and execute its effects."""
        assert node.core is not None
        self.do(node, request(node.core, self.local(node)))

    def enrol(self, node: Node, invite: IssuingRights) -> None:
        """Enrol a node that has not started, placing it in the invite's rack."""
        assert self.office is not None
        node.introduction = replace(node.introduction, rack=invite.racks[0])
        node.enrolment = self.office.enrol(node.introduction, invite)

    def order(self, node: Node, statement: operator_records.OperatorStatement) -> None:
        """Sign an operator statement and submit it to a node."""
        assert self.office is not None
        record = self.office.say(statement, now_unix_seconds=self.now_unix_seconds)
        effects, refused = node.peer.submit_operator_record(record, self.local(node))
        assert refused is None, refused
        self.do(node, effects)

    def broadcast(self, node: Node, record: bytes) -> None:
        """Submit bytes that every node relays as if they were a valid operator record."""
        self._broadcasts.add(record)
        self.obey(node, record)

    def obey(self, node: Node, record: bytes) -> None:
        """Gossip-only fleets: relay and apply an operator record at a node."""
        if node.gossip is not None and record in self._broadcasts:
            self.do(node, node.gossip.relay_operator_record(record, self.local(node)))
        removed = self.removals.get(record)
        if node.gossip is None or removed is None:
            return
        self._notify_removed(node, (removed,))
        self.do(node, node.gossip.relay_operator_record(record, self.local(node)))
        self.do(node, node.gossip.exclude(removed, "removed", self.local(node)))

    def inject(self, to: Node, data: bytes, source: str = "10.66.6.6:666") -> None:
        """Deliver a datagram from outside the fleet."""
        self.hand_in(to, Datagram(source=Address(source), data=data))

    def hand_in(self, node: Node, came: Input) -> None:
        """Deliver an input, or queue it if the node is paused or slow."""
        if node.core is None:
            return
        if not node.is_paused and node.work_chance is None:
            self.do(node, node.core.receive(came, self.local(node)))
        elif len(node.inbox) >= SOCKET_BUFFER_COUNT:
            node.dropped_total += 1
        else:
            node.inbox.append((self.world.now, came))
            self.serve(node)

    def serve(self, node: Node) -> None:
        """Process the node's queued inputs unless it is paused or busy."""
        if node.core is None or node.is_paused or node.is_serving or not node.inbox:
            return
        if node.work_chance is None:
            while node.inbox:
                for received in node.take(self.world.now):
                    self.hand_in(node, received)
            return
        node.is_serving = True
        self.world.after(node.work(self.world.now), self._finish_work, node, node.core)

    def wake(self, node: Node) -> None:
        """Advance the node's core if its deadline has passed."""
        core = node.core
        node.wake_seconds = math.inf
        if core is None or node.is_paused:
            return
        due = core.deadline()
        if due is None:
            return
        local = self.local(node)
        # Tolerate 1 ns of rounding in clock conversion.
        if due <= local + 1e-9:
            self.do(node, core.advance(max(due, local)))
        else:
            self._set_timer(node)

    def _finish_work(self, node: Node, core: Core) -> None:
        if node.core is not core:
            return
        node.is_serving = False
        if node.is_paused or not node.inbox:
            return
        for received in node.take(self.world.now):
            self.do(node, core.receive(received, self.local(node)))
        self.serve(node)

    def _publish(self, node: Node, core: Core) -> None:
        if node.core is not core or core.deadline() is None:
            return
        if not node.is_paused:
            state = f"{self.world.now:.3f}".encode()
            self.ask(node, lambda core, now: core.publish_state(state, now))
        self.world.after(1.0, self._publish, node, core)

    def do(self, node: Node, effects: Sequence[Effect]) -> None:
        """Execute a core's effects and schedule its next deadline."""
        for effect in effects:
            self._execute(node, effect)
        self._set_timer(node)
        for hook in self.hooks.stepped:
            hook(node)

    def _set_timer(self, node: Node) -> None:
        due = None if node.core is None else node.core.deadline()
        if due is None:
            return
        when = max(node.clock.world(due), self.world.now)
        if node.work_chance is not None:
            when = max(when, node.busy_until_seconds)
        if when < node.wake_seconds:
            node.wake_seconds = when
            self.world.at(when, self._fire_timer, node, when)

    def _fire_timer(self, node: Node, when: float) -> None:
        # Ignore superseded timers, which cannot be cancelled.
        if when == node.wake_seconds:
            self.wake(node)

    def _execute(self, node: Node, effect: Effect) -> None:
        effect_log = node.effect_log
        match effect:
            case Send(to=to, datagram=datagram):
                self._send(node, to, datagram)
            case MemberChanged():
                self._record_change(node, effect)
            case PersistHighWaterMarks(marks=heads):
                node.heads = {head.node_id: head for head in heads}
            case PersistEpoch(epoch=epoch):
                node.epoch = epoch
            case StartSync():
                self.streams.want(node, effect)
            case PersistRecords(records=records):
                node.records.extend(records)
                for hook in self.hooks.learned:
                    hook(node)
            case OperatorRecordAccepted(record=record):
                effect_log.records.append(encode_membership_record(record))
                if self.office is not None:
                    self._notify_removed(node, self.office.removed_by(record.record.statement))
            case LocalNodeExcluded(reason=reason):
                node.withdrawn = reason
                node.end()
            case Alarm(line=line):
                effect_log.alarms.append(line)
            case FetchCertificates(address=address, node_ids=node_ids):
                self.streams.want_introductions(node, address, node_ids)
            case Deliver():
                effect_log.delivered.append(effect)
            case OperatorRecordReceived(record=received):
                effect_log.records.append(received)
                self.obey(node, received)
            case Equivocated():
                effect_log.equivocated.append(effect)
            case Paused(pause_seconds=seconds):
                effect_log.pauses_seconds.append(seconds)
                node.inbox.clear()  # like the real datagram driver
            case Rejected(reason=drop_reason):
                effect_log.rejected[drop_reason] += 1
            case LeaveEnded():
                effect_log.goodbyes.append(effect)

    def _record_change(self, node: Node, change: MemberChanged) -> None:
        self.world.note(node.number, change.node_id.hex(), change.after, change.reason)
        self.changes_total += 1
        node.statuses[change.node_id] = change.after
        node.effect_log.changes.append((self.world.now, change))
        for hook in self.hooks.changed:
            hook(node, change)

    def _notify_removed(self, node: Node, removed: tuple[NodeId, ...]) -> None:
        for node_id in removed:
            for hook in self.hooks.removed:
                hook(node, node_id)

    def _send(self, node: Node, to: Address, datagram: bytes) -> None:
        node.sent_total += 1
        node.sent_bytes += len(datagram)
        self.world.trace(datagram)
        for hook in self.hooks.sent:
            hook(node, to, datagram)
        for delay in self.network.delays(node.address, to):
            self.world.after(delay, self._arrive, node, to, datagram)

    def _arrive(self, sender: Node, to: Address, datagram: bytes) -> None:
        receiver = self.by_address.get(to)
        if receiver is None:
            return
        if receiver.core is None:
            if receiver.is_host_up:
                for delay in self.network.delays(to, sender.address):
                    self.world.after(delay, self.hand_in, sender, PortUnreachable(address=to))
            return
        receiver.received_total += 1
        receiver.received_bytes += len(datagram)
        self.hand_in(receiver, Datagram(source=sender.address, data=datagram))


def make_nodes(
    count: int,
    *,
    rack_size: int,
    new_signer: Callable[[], Signer],
    hardware: random.Random,
    drift_ppm: float,
) -> list[Node]:
    """Create `count` nodes, filling racks in order."""
    return [
        _make_node(number, rack_size, new_signer(), _clock(hardware, drift_ppm))
        for number in range(count)
    ]


def _make_node(number: int, rack_size: int, signer: Signer, clock: Clock) -> Node:
    introduction = MemberIdentity(
        node_id=NodeId.of_public_key(signer.public_key),
        public_key=signer.public_key,
        name=NodeName(f"n{number:03}"),
        rack=RackId(f"r{number // rack_size:02}"),
    )
    address = Address(f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}:7947")
    return Node(number, signer, introduction, address, clock)


def _clock(hardware: random.Random, drift_ppm: float) -> Clock:
    if not drift_ppm:
        return Clock()
    return Clock(
        rate_ratio=1.0 + hardware.uniform(-drift_ppm, drift_ppm) / _MILLION,
        offset_seconds=hardware.uniform(0.0, _OFFSET_SECONDS_MAX),
    )
