"""Datagram framing, authentication and replay protection. Layout: `docs/internals/protocol.md`.

The *envelope* is the header and signature around a gossip datagram's messages. Its *sender* is the
node ID in the header, and its *source* is the network address that it came from. A *statement* is a
message with its own signature. A sender's `epoch` numbers the runs of its agent (*incarnations*),
and its `sequence` counts the datagrams of one run.

Checks run cheapest first, before any decoding: length, format, cluster, sender, replay window (RFC
4303, section 3.4.3), signature. Signature failures are rate-limited per source and overall. Each
*familiar* source (one that has sent valid datagrams) has a reserved quota, which holds even if all
member addresses are spoofed.

A datagram of statements only may be unsigned. It does not authenticate its sender or advance the
replay window; each statement is verified separately.
"""

import math
import struct
from collections.abc import Callable
from dataclasses import field
from enum import StrEnum

from cluster.base.ids import ClusterId, NodeId
from cluster.base.signatures import SIGNATURE_BYTES, Purpose, Signer, Verifier
from cluster.base.structs import dataclass
from cluster.gossip.messages import Address, Version
from cluster.gossip.settings import DATAGRAM_BYTES_MAX, GossipSettings

_SIGNED = 0xE1
_UNSIGNED = 0xE2
"""Format markers; a new format needs new values."""
_HEAD = struct.Struct(">B16s16sQQ")
"""Format marker, cluster ID, sender, epoch, sequence."""
HEAD_BYTES = _HEAD.size
PAYLOAD_BYTES_MAX = DATAGRAM_BYTES_MAX - HEAD_BYTES - SIGNATURE_BYTES
_WINDOW = 64
"""A datagram that is at least this far behind its sender's latest is rejected."""
SOURCES_MAX = 1024
_FAMILIAR_PER_SENDER_MAX = 4
"""Allows address changes without letting one member crowd out the sources of others."""


class DropReason(StrEnum):
    """Why input was dropped; used as a counter label."""

    LENGTH = "length"
    FORMAT = "format"
    CLUSTER = "cluster"
    OWN = "own"
    UNKNOWN = "unknown-sender"
    EXCLUDED = "excluded"
    REPLAYED = "replayed"
    BUDGET = "budget"
    SIGNATURE = "signature"
    MALFORMED = "malformed"
    CONTRADICTS_CERTIFICATE = "contradicts-certificate"
    UNANCHORED = "unanchored"
    """An application message arrived before its sender acked a nonce of this incarnation."""
    NOT_ALLOWED = "not-allowed"


@dataclass(frozen=True, slots=True, kw_only=True)
class Envelope:
    """A datagram with its header parsed."""

    sender: NodeId
    version: Version
    is_signed: bool
    payload: bytes = field(repr=False)
    datagram: bytes = field(repr=False)


def seal(
    payload: bytes,
    *,
    cluster_id: ClusterId,
    sender: NodeId,
    version: Version,
    signer: Signer | None,
) -> bytes:
    """Build a datagram. Without a signer, it may only carry statements."""
    marker = _UNSIGNED if signer is None else _SIGNED
    data = _HEAD.pack(marker, cluster_id, sender, version.epoch, version.sequence) + payload
    return data if signer is None else data + signer.sign(Purpose.DATAGRAM.wrap(data))


def parse_envelope(datagram: bytes, cluster_id: ClusterId) -> Envelope | DropReason:
    """Parse a datagram's header without authenticating it."""
    if not HEAD_BYTES < len(datagram) <= DATAGRAM_BYTES_MAX:
        return DropReason.LENGTH
    marker, cluster, sender, epoch, sequence = _HEAD.unpack_from(datagram)
    if marker not in (_SIGNED, _UNSIGNED):
        return DropReason.FORMAT
    if cluster != cluster_id:
        return DropReason.CLUSTER
    end = len(datagram) - (SIGNATURE_BYTES if marker == _SIGNED else 0)
    if end <= HEAD_BYTES:
        return DropReason.LENGTH
    return Envelope(
        sender=NodeId(sender),
        version=Version(epoch=epoch, sequence=sequence),
        is_signed=marker == _SIGNED,
        payload=datagram[HEAD_BYTES:end],
        datagram=datagram,
    )


def claimed_sender(datagram: bytes) -> NodeId:
    """Return the unauthenticated sender ID of a datagram with a valid header."""
    _marker, _cluster, sender, _epoch, _sequence = _HEAD.unpack_from(datagram)
    return NodeId(sender)


@dataclass(slots=True)
class _ReplayWindow:
    """Which of a sender's recent datagrams have been accepted."""

    epoch: int = 0
    highest: int = 0
    seen_bits: int = 0
    """Bit N is set if sequence number `highest - N` was accepted."""
    is_anchored: bool = False
    """Whether the sender has acked a nonce, so that the window excludes pre-startup replays."""
    sources: dict[Address, None] = field(default_factory=dict)
    """Sources of valid datagrams: the first seen, then the others from oldest to newest."""

    def admits(self, version: Version) -> bool:
        if version.epoch != self.epoch:
            return version.epoch > self.epoch
        behind = self.highest - version.sequence
        if behind < 0:
            return True
        return behind < _WINDOW and not (self.seen_bits >> behind) & 1

    def mark(self, version: Version) -> None:
        if version.epoch != self.epoch:
            self.epoch = version.epoch
            self.highest = version.sequence
            self.seen_bits = 1
            return
        ahead = version.sequence - self.highest
        if ahead > 0:
            shifted_bits = self.seen_bits << ahead if ahead < _WINDOW else 0
            self.seen_bits = (shifted_bits | 1) & (2**_WINDOW - 1)
            self.highest = version.sequence
        else:
            self.seen_bits |= 1 << -ahead


@dataclass(slots=True)
class _TokenBucket:
    """The failed signature checks that a source, or a group of sources, may still cause."""

    tokens: float
    refilled_seconds: float
    share_seconds: float = -math.inf
    """When the source last used its reserved quota."""
    senders_count: int = 0
    """Members recently seen at this source; a compromised member can spoof its address."""


class DatagramAuthenticator:
    """Authenticates incoming datagrams and rejects replays.

    It keeps a replay window for each sender, and token buckets that bound the CPU time spent on bad
    signatures. A check needs a token in its source's own bucket, and one in the bucket that all
    familiar or all unfamiliar sources share. Only a failed check spends them. If the shared bucket
    is empty, a familiar source can still use its reserved quota.
    """

    def __init__(
        self,
        *,
        cluster_id: ClusterId,
        own_id: NodeId,
        verifier: Verifier,
        settings: GossipSettings,
        public_key_of: Callable[[NodeId], bytes | DropReason],
    ) -> None:
        self._cluster_id = cluster_id
        self._own_id = own_id
        self._verifier = verifier
        self._settings = settings
        self._public_key_of = public_key_of
        self._windows: dict[NodeId, _ReplayWindow] = {}
        self._unfamiliar: dict[Address, _TokenBucket] = {}
        self._familiar: dict[Address, _TokenBucket] = {}
        total_per_second = settings.failed_checks_all_per_second
        self._all_unfamiliar = _TokenBucket(tokens=total_per_second, refilled_seconds=0.0)
        self._all_familiar = _TokenBucket(tokens=total_per_second, refilled_seconds=0.0)
        self.checks_total = 0
        """Signature verifications performed."""

    def open(self, datagram: bytes, source: Address, now: float) -> Envelope | DropReason:
        """Return the accepted datagram, or the reason for dropping it."""
        envelope = parse_envelope(datagram, self._cluster_id)
        if isinstance(envelope, DropReason):
            return envelope
        if envelope.sender == self._own_id:
            return DropReason.OWN
        public_key = self._public_key_of(envelope.sender)
        if isinstance(public_key, DropReason):
            return public_key
        if not envelope.is_signed:
            return envelope
        window = self._windows.setdefault(envelope.sender, _ReplayWindow())
        if not window.admits(envelope.version):
            return DropReason.REPLAYED
        refusal = self._check(envelope, public_key, source, now)
        if refusal is not None:
            return refusal
        window.mark(envelope.version)
        self._mark_familiar(window, source, now)
        return envelope

    def open_relayed(
        self, datagram: bytes, sender: NodeId, source: Address, now: float
    ) -> Envelope | DropReason:
        """Authenticate a relayed ack. Its nonce, not the replay window, proves freshness."""
        envelope = parse_envelope(datagram, self._cluster_id)
        if isinstance(envelope, DropReason):
            return envelope
        public_key = self._public_key_of(envelope.sender)
        if isinstance(public_key, DropReason):
            return public_key
        if envelope.sender != sender or not envelope.is_signed:
            return DropReason.NOT_ALLOWED
        return self._check(envelope, public_key, source, now) or envelope

    def verify(self, check: Callable[[], bool], source: Address, now: float) -> DropReason | None:
        """Run a signature check, charging a failure to the source's quota."""
        if not self._may_check(source, now):
            return DropReason.BUDGET
        self.checks_total += 1
        if check():
            return None
        self._charge(source, now)
        return DropReason.SIGNATURE

    def anchor(self, sender: NodeId) -> None:
        """Mark a sender's replay window as fresh after it acked a local nonce."""
        window = self._windows.setdefault(sender, _ReplayWindow())
        if not window.is_anchored:
            window.is_anchored = True
            # Anything sent before this ack could be a replay.
            window.seen_bits = 2**_WINDOW - 1

    def is_anchored(self, sender: NodeId) -> bool:
        """Whether the sender has acked a local nonce since startup."""
        window = self._windows.get(sender)
        return window is not None and window.is_anchored

    def set_minimum_epoch(self, sender: NodeId, epoch: int) -> None:
        """Reject the sender's incarnations below `epoch`."""
        window = self._windows.setdefault(sender, _ReplayWindow())
        if epoch > window.epoch:
            window.epoch = epoch
            window.highest = 0
            window.seen_bits = 0

    def _check(
        self, envelope: Envelope, public_key: bytes, source: Address, now: float
    ) -> DropReason | None:
        signed = envelope.datagram[:-SIGNATURE_BYTES]
        signature = envelope.datagram[-SIGNATURE_BYTES:]
        return self.verify(
            lambda: self._verifier.verify(
                public_key=public_key,
                signature=signature,
                message=Purpose.DATAGRAM.wrap(signed),
            ),
            source,
            now,
        )

    def _mark_familiar(self, window: _ReplayWindow, source: Address, now: float) -> None:
        """Mark a source as familiar.

        A sender's first source is never evicted: others can replay its datagrams from many ports.
        """
        sources = window.sources
        if source not in sources:
            if source not in self._familiar:
                bucket = self._unfamiliar.pop(source, None)
                self._familiar[source] = bucket or self._new_bucket(now)
            self._familiar[source].senders_count += 1
        elif source != next(iter(sources)):
            # Reinsert the source as the newest.
            del sources[source]
        sources[source] = None
        if len(sources) > _FAMILIAR_PER_SENDER_MAX:
            _, oldest, *_ = sources
            del sources[oldest]
            self._familiar[oldest].senders_count -= 1
            if not self._familiar[oldest].senders_count:
                del self._familiar[oldest]

    def _may_check(self, source: Address, now: float) -> bool:
        familiar = self._familiar.get(source)
        source_bucket = familiar or self._unfamiliar.get(source)
        if source_bucket is not None:
            _refill(source_bucket, self._settings.failed_checks_per_second, now)
            if source_bucket.tokens < 1:
                return False
        shared_bucket = self._all_unfamiliar if familiar is None else self._all_familiar
        _refill(shared_bucket, self._settings.failed_checks_all_per_second, now)
        if shared_bucket.tokens >= 1:
            return True
        if familiar is None:
            return False
        # A flood has emptied the shared bucket, but a familiar source still has its reserve.
        share_per_second = self._settings.failed_checks_shares_per_second / len(self._familiar)
        return (now - familiar.share_seconds) * share_per_second >= 1

    def _charge(self, source: Address, now: float) -> None:
        source_bucket = self._familiar.get(source)
        shared_bucket = self._all_familiar
        if source_bucket is None:
            source_bucket = self._unfamiliar.get(source)
            shared_bucket = self._all_unfamiliar
        if source_bucket is None:
            if len(self._unfamiliar) >= SOURCES_MAX:
                self._unfamiliar.pop(next(iter(self._unfamiliar)))
            source_bucket = self._unfamiliar[source] = self._new_bucket(now)
        source_bucket.tokens -= 1
        if shared_bucket.tokens >= 1:
            shared_bucket.tokens -= 1
        else:
            source_bucket.share_seconds = now

    def _new_bucket(self, now: float) -> _TokenBucket:
        return _TokenBucket(self._settings.failed_checks_per_second, now)


def _refill(bucket: _TokenBucket, per_second: float, now: float) -> None:
    elapsed = max(0.0, now - bucket.refilled_seconds)
    bucket.tokens = min(per_second, bucket.tokens + elapsed * per_second)
    bucket.refilled_seconds = now
