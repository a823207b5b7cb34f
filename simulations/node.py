"""State of a simulated node and its host."""

import math
import random
from collections import Counter, deque
from collections.abc import Mapping
from dataclasses import field

from cluster.base.ids import NodeId
from cluster.base.members import MemberState
from cluster.base.signatures import Signer
from cluster.base.structs import dataclass
from cluster.gossip.effects import Deliver, Equivocated, HighWaterMark, LeaveEnded, MemberChanged
from cluster.gossip.envelope import DropReason
from cluster.gossip.inputs import Backlog, Input
from cluster.gossip.member_identity import MemberIdentity
from cluster.gossip.messages import Address
from cluster.gossip.swim import Swim
from cluster.identity.chains import NodeIdentity
from cluster.membership.peer import Peer
from cluster.membership.records import Chain, MembershipRecord
from cluster.transport.udp import FRESH_SECONDS, STALE_SECONDS
from simulations.processor import Processor

SOCKET_BUFFER_COUNT = 500
"""Socket buffer in datagrams: Linux's `rmem_default` of 212,992 bytes at about 400 each."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Clock:
    """A monotonic clock with offset and drift."""

    rate_ratio: float = 1.0
    offset_seconds: float = 0.0

    def local(self, world_seconds: float) -> float:
        """Convert virtual time to local time."""
        return self.offset_seconds + self.rate_ratio * world_seconds

    def world(self, local_seconds: float) -> float:
        """Convert local time to virtual time."""
        return (local_seconds - self.offset_seconds) / self.rate_ratio


@dataclass(slots=True)
class EffectLog:
    """The effects that a core has emitted, in order, with virtual timestamps."""

    changes: list[tuple[float, MemberChanged]] = field(default_factory=list)
    rejected: Counter[DropReason] = field(default_factory=Counter)
    delivered: list[Deliver] = field(default_factory=list)
    records: list[bytes] = field(default_factory=list)
    """Accepted operator records, encoded."""
    alarms: list[str] = field(default_factory=list)
    refusals: list[str] = field(default_factory=list)
    """Reasons for which peers rejected this node's join."""
    equivocated: list[Equivocated] = field(default_factory=list)
    pauses_seconds: list[float] = field(default_factory=list)
    goodbyes: list[LeaveEnded] = field(default_factory=list)


@dataclass(slots=True, eq=False)
class Node:
    """A protocol core with its persisted state and host conditions."""

    number: int
    signer: Signer
    introduction: MemberIdentity
    address: Address
    clock: Clock
    core: Swim | Peer | None = None
    """None while the process is down."""
    gossip: Swim | None = None
    """The core's gossip layer, for inspection only."""

    epoch: int = 0
    """Survives restarts, like `heads`, `records` and `known`."""
    heads: dict[NodeId, HighWaterMark] = field(default_factory=dict)
    records: list[MembershipRecord] = field(default_factory=list)
    known: dict[NodeId, MemberIdentity] = field(default_factory=dict)
    enrolment: tuple[NodeIdentity, Chain] | None = None
    """Identity and certificates; None in gossip-only fleets."""
    seeds: tuple[Address, ...] = ()

    is_host_up: bool = True
    """Whether the host refuses, rather than drops, traffic while the process is down."""
    is_paused: bool = False
    work_seconds: tuple[float, float] = (0.0, 0.0)
    """Range of processing time per datagram."""
    work_chance: random.Random | None = None
    processor: Processor | None = None
    """Set when the node shares a CPU."""
    inbox: deque[tuple[float, Input]] = field(default_factory=deque)
    busy_until_seconds: float = -math.inf
    is_serving: bool = False
    wake_seconds: float = math.inf
    """The core's next timer, in virtual time."""

    assumed: Mapping[NodeId, int] = field(default_factory=dict)
    """Members considered alive at startup, without a change event."""
    statuses: dict[NodeId, MemberState] = field(default_factory=dict)
    """Latest reported status of each member since startup."""
    effect_log: EffectLog = field(default_factory=EffectLog)
    sent_total: int = 0
    sent_bytes: int = 0
    received_total: int = 0
    received_bytes: int = 0
    dropped_total: int = 0
    """Datagrams dropped because the queue was full or they were stale."""
    withdrawn: str | None = None
    """Reason for this node's revocation or removal, once received."""

    def end(self) -> None:
        """Terminate the process."""
        self.core = self.gossip = None
        self.inbox.clear()
        self.wake_seconds = math.inf
        self.is_paused = False

    def take(self, now: float) -> tuple[Input, ...]:
        """Dequeue the next input, shedding stale ones like the real datagram driver."""
        since, received = self.inbox.popleft()
        waited = now - since
        while waited > STALE_SECONDS and self.inbox and now - self.inbox[0][0] > FRESH_SECONDS:
            self.inbox.popleft()
            self.dropped_total += 1
        return (Backlog(waited_seconds=waited), received) if waited > FRESH_SECONDS else (received,)

    def work(self, now: float, count: float = 1.0) -> float:
        """Consume CPU time for `count` datagrams; return the seconds until done."""
        if self.work_chance is None:
            return 0.0
        begin = max(now, self.busy_until_seconds)
        seconds = count * self.work_chance.uniform(*self.work_seconds)
        shared = self.processor
        self.busy_until_seconds = shared.work(begin, seconds) if shared else begin + seconds
        return self.busy_until_seconds - now

    @property
    def identity(self) -> NodeIdentity:
        """The node's certified identity."""
        assert self.enrolment is not None, f"{self.name} has no certificates"
        return self.enrolment[0]

    @property
    def chain(self) -> Chain:
        """The node's certificate chain."""
        assert self.enrolment is not None, f"{self.name} has no certificates"
        return self.enrolment[1]

    @property
    def peer(self) -> Peer:
        """The core, which must be a full peer."""
        assert isinstance(self.core, Peer), f"{self.name} runs no peer"
        return self.core

    @property
    def node_id(self) -> NodeId:
        """The node's ID."""
        return self.introduction.node_id

    @property
    def name(self) -> str:
        """The node's name."""
        return self.introduction.name

    @property
    def is_running(self) -> bool:
        """Whether the process exists and is not paused."""
        return self.core is not None and not self.is_paused

    def knows_of(self, subject: NodeId) -> MemberState | None:
        """Return a member's last reported status. Degraded counts as alive."""
        status = self.statuses.get(subject)
        return MemberState.ALIVE if status is None and subject in self.assumed else status

    def sees(self, subject: NodeId) -> bool:
        """Return whether this node considers `subject` alive."""
        return self.knows_of(subject) is MemberState.ALIVE
