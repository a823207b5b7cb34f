"""How well the jobs of a node or rack run, and its form in gossip."""

from collections.abc import Iterable, Sequence

from cluster.base.codec import Value
from cluster.base.rows import printable
from cluster.base.structs import dataclass, replace

_TEXT_BYTES_MAX = 32
_NUMBER_MAX = 2**32


@dataclass(frozen=True, slots=True, kw_only=True)
class NamedJob:
    """A job as its users know it. Gossip truncates long texts."""

    name: str
    user: str
    node: str = ""
    """Filled in by the receiver, so that no node speaks for another."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuCounts:
    """GPUs by whether the scheduler would give them to a job."""

    free: int
    in_use: int
    reserved: int
    closed: int
    runs_all_users: bool = False
    """Whether the node, or a node of the rack, accepts the jobs of every user from its peers."""


def add_gpu_counts(counts: Sequence[GpuCounts | None]) -> GpuCounts | None:
    """Add counts; None if any is unknown, because a partial sum would look complete."""
    known = [part for part in counts if part is not None]
    if not known or len(known) < len(counts):
        return None
    return GpuCounts(
        free=sum(part.free for part in known),
        in_use=sum(part.in_use for part in known),
        reserved=sum(part.reserved for part in known),
        closed=sum(part.closed for part in known),
        runs_all_users=any(part.runs_all_users for part in known),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkDigest:
    """The jobs that run below their full speed, and the held GPUs that are unused."""

    capped_job_count: int = 0
    """Jobs that a power limit slows."""
    lowest_speed_percent: int | None = None
    """Of the capped and the throttled jobs."""
    is_speed_measured: bool = False
    """Otherwise that speed is estimated from a curve."""
    throttled_job_count: int = 0
    """Jobs that heat or a hardware slowdown throttles. Their speed is estimated from the clock."""
    unused_gpu_count: int = 0
    longest_unused_seconds: int | None = None
    slowest_job: NamedJob | None = None
    limited_by: str = ""
    """The source of the slowest job's limit, such as ``rack``, or what throttles it."""
    longest_unused_job: NamedJob | None = None
    gpus: GpuCounts | None = None
    """None if the node has not reported it."""

    def on_node(self, node: str) -> WorkDigest:
        """Return the digest with the name of the node that sent it."""

        def located(job: NamedJob | None) -> NamedJob | None:
            return None if job is None else replace(job, node=node)

        return replace(
            self,
            slowest_job=located(self.slowest_job),
            longest_unused_job=located(self.longest_unused_job),
        )

    def without_names(self) -> WorkDigest:
        """Return only the figures, which take about twenty bytes."""
        return replace(self, slowest_job=None, limited_by="", longest_unused_job=None)


def add_work(digests: Iterable[WorkDigest]) -> WorkDigest:
    """Add the counts, and keep the worst job of each kind."""
    parts = list(digests)
    capped = (part for part in parts if part.lowest_speed_percent is not None)
    slowest = min(capped, key=lambda part: part.lowest_speed_percent or 0, default=WorkDigest())
    longest = max(parts, key=lambda part: part.longest_unused_seconds or 0, default=WorkDigest())
    return WorkDigest(
        capped_job_count=sum(part.capped_job_count for part in parts),
        lowest_speed_percent=slowest.lowest_speed_percent,
        is_speed_measured=slowest.is_speed_measured,
        throttled_job_count=sum(part.throttled_job_count for part in parts),
        unused_gpu_count=sum(part.unused_gpu_count for part in parts),
        longest_unused_seconds=longest.longest_unused_seconds,
        slowest_job=slowest.slowest_job,
        limited_by=slowest.limited_by,
        longest_unused_job=longest.longest_unused_job,
        gpus=add_gpu_counts([part.gpus for part in parts]),
    )


def encode_work(work: WorkDigest | None) -> Value:
    """Encode positionally; new fields may only be appended."""
    if work is None:
        return None
    figures = (
        work.capped_job_count,
        work.lowest_speed_percent,
        work.throttled_job_count,
        work.unused_gpu_count,
        work.longest_unused_seconds,
        work.is_speed_measured,
    )
    texts = (
        _encode_job(work.slowest_job),
        _truncate(work.limited_by),
        _encode_job(work.longest_unused_job),
    )
    if (gpus := work.gpus) is not None:
        counts = gpus.free, gpus.in_use, gpus.reserved, gpus.closed, gpus.runs_all_users
        return (*figures, *texts, counts)
    if work.slowest_job is None and work.longest_unused_job is None:
        return figures
    return (*figures, *texts)


def decode_work(value: Value) -> WorkDigest | None:
    """Return None if the digest is missing or invalid."""
    if not isinstance(value, tuple) or len(value) < 6:
        return None
    capped, speed, throttled, unused, seconds = map(_number, value[:5])
    if capped is None or throttled is None or unused is None or (speed or 0) > 100:
        return None
    # The last fields are optional, so missing ones are padded with None.
    optional: tuple[Value, ...] = (*value[6:], None, None, None, None)
    slowest_job, limited_by, unused_job, gpus = optional[:4]
    return WorkDigest(
        capped_job_count=capped,
        lowest_speed_percent=speed,
        is_speed_measured=value[5] is True,
        throttled_job_count=throttled,
        unused_gpu_count=unused,
        longest_unused_seconds=seconds,
        slowest_job=_decode_job(slowest_job),
        limited_by=_truncate(limited_by) if isinstance(limited_by, str) else "",
        longest_unused_job=_decode_job(unused_job),
        gpus=_decode_gpus(gpus),
    )


def _decode_gpus(value: Value) -> GpuCounts | None:
    if not isinstance(value, tuple) or len(value) < 5:
        return None
    free, in_use, reserved, closed = map(_number, value[:4])
    if free is None or in_use is None or reserved is None or closed is None:
        return None
    return GpuCounts(
        free=free, in_use=in_use, reserved=reserved, closed=closed, runs_all_users=value[4] is True
    )


def _encode_job(job: NamedJob | None) -> Value:
    return None if job is None else (_truncate(job.name), _truncate(job.user))


def _decode_job(value: Value) -> NamedJob | None:
    match value:
        case (str() as name, str() as user, *_):
            return NamedJob(name=_truncate(name), user=_truncate(user))
        case _:
            return None


def _number(value: Value) -> int | None:
    return value if type(value) is int and 0 <= value < _NUMBER_MAX else None


def _truncate(text: str) -> str:
    """Truncate visibly, so that the rest is not mistaken for another job's name."""
    data = printable(text).encode(errors="replace")
    if len(data) <= _TEXT_BYTES_MAX:
        return data.decode()
    return data[: _TEXT_BYTES_MAX - 3].decode(errors="ignore") + "..."
