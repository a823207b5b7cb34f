"""Records what each key signed, as ground truth for the invariant checker."""

import struct

from cluster.base.ids import KEY_ID_BYTES, NodeId
from cluster.base.signatures import Purpose, Signer
from cluster.gossip.messages import StatementKind, Version

_HEAD = struct.Struct(">B16sQQ")
_START = len(Purpose.STATEMENT.value) + KEY_ID_BYTES


class SignatureLog:
    """A log of signed statements by node and version."""

    def __init__(self) -> None:
        self._statements: dict[NodeId, dict[tuple[bool, Version], dict[bytes, None]]] = {}
        self._newest: dict[NodeId, Version] = {}

    def watch(self, signer: Signer) -> Signer:
        """Wrap a signer so that its statements are logged."""
        return _LoggingSigner(signer, self)

    def record(self, node_id: NodeId, message: bytes) -> None:
        """Log a signed message if it is a member, leave or state statement."""
        if not message.startswith(Purpose.STATEMENT.value):
            return
        kind, signer, epoch, sequence = _HEAD.unpack_from(message, _START)
        if signer != node_id or kind not in (
            StatementKind.MEMBER,
            StatementKind.LEFT,
            StatementKind.STATE,
        ):
            return
        version = Version(epoch=epoch, sequence=sequence)
        statements = self._statements.setdefault(node_id, {})
        bodies = statements.setdefault((kind == StatementKind.STATE, version), {})
        bodies[message[_START + _HEAD.size :]] = None
        if kind != StatementKind.STATE:
            self._newest[node_id] = max(version, self._newest.get(node_id, version))

    def bodies(self, node_id: NodeId, version: Version, *, is_state: bool) -> tuple[bytes, ...]:
        """Return the bodies signed at a version; more than one means equivocation."""
        return tuple(self._statements.get(node_id, {}).get((is_state, version), ()))

    def newest(self, node_id: NodeId) -> Version | None:
        """The highest version of a member record that a key has signed."""
        return self._newest.get(node_id)


class _LoggingSigner:
    __slots__ = ("_node_id", "_signer", "_witness")

    def __init__(self, signer: Signer, signature_log: SignatureLog) -> None:
        self._signer = signer
        self._witness = signature_log
        self._node_id = NodeId.of_public_key(signer.public_key)

    @property
    def public_key(self) -> bytes:
        return self._signer.public_key

    def sign(self, message: bytes) -> bytes:
        self._witness.record(self._node_id, message)
        return self._signer.sign(message)
