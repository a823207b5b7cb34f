"""The cluster's queue order and per-user limits, and their encoding in the operator log.

A record changes one or more settings and leaves the others, so that two operators who change
different settings do not undo each other's change.
"""

from collections.abc import Mapping
from dataclasses import field

from cluster.base.codec import decode_document, encode_document
from cluster.base.errors import Malformed
from cluster.base.structs import dataclass, replace

KIND = "work-queue"
EVERY_USER = ""
USER_CHARACTERS_MAX = 64
LIMIT_RANGES = {
    "gpu_count": range(1_000_001),
    "priority": range(10),
    "run_seconds": range(1, 10 * 365 * 86400 + 1),
}
_FORMAT = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class UserLimits:
    """What one user may use. None means no limit."""

    gpu_count: int | None = None
    """GPUs that the user's jobs hold at once, on all nodes."""
    priority: int | None = None
    run_seconds: int | None = None
    """Of each job."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueChange:
    """One operator command."""

    user: str = EVERY_USER
    limits: Mapping[str, int | None] = field(default_factory=dict)
    """New values by field of `UserLimits`."""
    is_reset: bool = False
    """Whether the user's earlier limits are dropped first."""
    is_fair: bool | None = None
    """None leaves the order as it is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueRules:
    """The settings in effect."""

    is_fair: bool = True
    """If false, jobs of equal priority start in submission order."""
    limits: Mapping[str, Mapping[str, int | None]] = field(default_factory=dict)
    """By user. A user's own values override those of `EVERY_USER`."""

    def limits_of(self, user: str) -> UserLimits:
        """Return the limits that apply to a user."""
        return UserLimits(**{**self.limits.get(EVERY_USER, {}), **self.limits.get(user, {})})

    def after(self, change: QueueChange) -> QueueRules:
        """Return the settings after a command."""
        earlier = {} if change.is_reset else self.limits.get(change.user, {})
        limits = {**self.limits, change.user: {**earlier, **change.limits}}
        return replace(
            self,
            is_fair=self.is_fair if change.is_fair is None else change.is_fair,
            limits={user: values for user, values in limits.items() if values},
        )


def encode_queue_change(change: QueueChange) -> bytes:
    """Return the body of a record of kind `KIND`."""
    limits = tuple(sorted(change.limits.items()))
    return encode_document((_FORMAT, change.user, limits, change.is_reset, change.is_fair))


def decode_queue_change(body: bytes) -> QueueChange:
    """Decode a record's body, or raise `Malformed`. Limits of later versions are ignored."""
    match decode_document(body):
        case (1, str() as user, tuple(pairs), bool() as is_reset, None | bool() as is_fair, *_):
            if len(user) > USER_CHARACTERS_MAX or not user.isprintable():
                raise Malformed("invalid user name")
            limits = dict(filter(None, map(_read_limit, pairs)))
            return QueueChange(user=user, limits=limits, is_reset=is_reset, is_fair=is_fair)
        case _:
            raise Malformed(f"this version cannot read a record of kind {KIND}")


def _read_limit(pair: object) -> tuple[str, int | None] | None:
    match pair:
        case (str() as name, _) if name not in LIMIT_RANGES:
            return None
        case (str() as name, None):
            return name, None
        case (str() as name, int() as value) if type(value) is int and value in LIMIT_RANGES[name]:
            return name, value
        case _:
            raise Malformed("invalid limit")
