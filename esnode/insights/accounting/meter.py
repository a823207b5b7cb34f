"""Divides each GPU's energy counter among its workloads, by hour. No I/O.

The result feeds the usage report. The terms:

- A *consumer* is whatever usage is charged to: a workload, `IDLE`, or `UNOBSERVED` if the user of
  the GPU is unknown. An *unmanaged* consumer is load that belongs to no known job or service.
- A consumer's *share* is the fraction of one GPU that it holds.
- A *gap* is a long time without a reading, for example while the agent was down.
- A *pause* is a time in which a workload holds a GPU without using it.
- A *curve* gives a workload's speed as a function of its power limit. *Work* is busy GPU time
  multiplied by that speed.
- *Static* figures are those of the baseline in which the rack's budget is split equally.

Every increase of a counter goes to some consumer, so the consumers add up to the counters.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from statistics import fmean
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from esnode.insights.accounting.latency import LatencyMeter
from esnode.insights.accounting.usage import (
    FREE_KINDS,
    HOUR_SECONDS,
    IDLE,
    UNOBSERVED,
    Bucket,
    Consumer,
    Rates,
    Usage,
)
from esnode.jobs.cluster.queries.job_speed import Speed, estimate_speed
from esnode.jobs.inventory.holders import declared_user, split_by_user
from esnode.jobs.inventory.unused import UNUSED_AFTER_SECONDS, UnusedGpus
from esnode.jobs.inventory.workloads import OWN, SCHEDULED_KINDS, UNMANAGED, Workload
from esnode.jobs.model.accounts import account_of
from esnode.jobs.placement.running_curve import running_curve
from esnode.model.readings.gpu import GpuReading
from esnode.model.readings.snapshot import GpuState, Snapshot
from esnode.model.speed_curves import Points
from esnode.power.forecast.uncapped_draw import UncappedDraws

if TYPE_CHECKING:
    from esnode.jobs.model.job import Job
    from esnode.jobs.placement.learned_curves import OwnCurve
    from esnode.jobs.placement.rules.curves import PowerCurve

_STALE_SECONDS = 3.0
"""Readings show a job's load for this long after its exit."""
_GAP_HOURS_MAX = 500
"""A longer gap is booked into its last hours, to bound the number of rows."""
_IDLE_DRAW_RATIO = 1.5
"""If a GPU is idle now, but its mean draw during a gap was above this multiple of its present draw,
then something ran during the gap.
"""
_GAP_DRAW_RATIO_MIN = 0.03
"""A counter that gained less than this part of the present draw during a gap had stalled."""
_ALIASES_MAX = 200
_TEXT_CHARACTERS_MAX = 320
"""Fits ``namespace/pod``."""
_KindAndId = tuple[str, str]
_Shares = dict[Consumer, float]
"""The part of one GPU that each workload holds."""
_IDLE: _Shares = {Consumer(IDLE): 1.0}
_UNOBSERVED: _Shares = {Consumer(UNOBSERVED): 1.0}


class MeterContext(NamedTuple):
    """What the meter needs besides telemetry."""

    unix_seconds: float
    rates: Rates = Rates()
    gap_seconds: float = 30.0
    """A longer time between two readings was not observed."""
    static_position: float | None = None
    """Where the equal split's cap lies between the node's lowest (0) and highest (1) cap."""
    limit_source: Callable[[str], str] = lambda uuid: "rack"
    """Returns what set a GPU's power limit, such as `rack` or `policy`."""
    curve_of: Callable[[Job], PowerCurve | None] = lambda job: None
    optimizer_joules: Mapping[tuple[str, str], float] = {}
    """The energy that the efficiency optimizer has saved so far, by `Workload.key`."""
    own_limit: Callable[[str], int | None] = lambda uuid: None
    """Returns the power limit in watts that the job on a GPU has asked for."""
    site_curve: Points = ()
    """The site's curve, for workloads that have none of their own."""
    own_curve_of: Callable[[Workload, Sequence[GpuReading]], OwnCurve | None] | None = None
    """Returns a workload's learned curve. Overrides `curve_of`, and covers Slurm jobs and pods."""
    known_jobs: Callable[[], Iterable[Job]] = tuple
    """Returns the jobs in this node's journal, including those that have ended."""


class GpuMark(msgspec.Struct):
    """How far a GPU is accounted. Field names are stored."""

    at_seconds: float
    """Monotonic, so valid until a reboot."""
    joules: float | None
    """The GPU's total energy at that time."""
    is_counter: bool
    """Whether `joules` comes from the device's energy counter."""
    shares: list[tuple[Consumer, float]]
    correction_joules: float = 0.0
    """The part of `joules` that is not in the device's counter."""


class UsageMeter:
    """Accumulates usage in `pending`.

    Each GPU has a mark: the time and counter value up to which it is accounted. `observe` divides
    the interval since the mark among the GPU's consumers and hours, and moves the mark. Persisting
    `pending` together with `marks` therefore makes restarts exact.
    """

    def __init__(
        self, marks: Mapping[str, GpuMark] | None = None, draws: UncappedDraws | None = None
    ) -> None:
        self._draws = draws or UncappedDraws()
        self.marks = {uuid: _uncorrected(mark) for uuid, mark in (marks or {}).items()}
        self.pending: dict[Bucket, Usage] = {}
        self.speeds: dict[Consumer, Speed] = {}
        """The estimated present speed of each running workload."""
        self._last_speeds: dict[Consumer, Speed] = {}
        """`speeds`, and those of ended workloads whose last interval is still to be charged."""
        self.measured: set[Consumer] = set()
        """The workloads whose speed is measured."""
        self.renamed: dict[_KindAndId, Consumer] = {}
        """By kind and ID: consumers whose stored rows belong to a job that a scheduler lists."""
        self.accounts: dict[_KindAndId, str] = {}
        """By kind and ID: the accounts of the jobs whose usage is not written yet.

        The default account of an esnode job is given by its group ID.
        """
        self.total = Usage()
        """The work since the agent started."""
        self._aliases: dict[_KindAndId, Consumer] = {}
        self._held_at: dict[str, float] = {}
        """When each GPU last had no unmanaged consumer."""
        self._optimizer_joules: dict[tuple[str, str], float] = {}
        self._latency = LatencyMeter()
        self._unused = UnusedGpus()
        self._keys: dict[Consumer, tuple[str, str]] = {}
        """The `Workload.key` of each running consumer."""
        self._pauses: dict[tuple[tuple[str, str], str], dict[int, Usage]] = {}
        """By workload key, GPU and hour: the pauses that are still too short to count as unused."""

    def observe(
        self, snapshot: Snapshot, workloads: Sequence[Workload], context: MeterContext
    ) -> None:
        """Account the time since each GPU's previous reading."""
        readings = {gpu.uuid: gpu.reading for gpu in snapshot.gpus if gpu.reading}
        consumers = [
            (part, self._identify(part))
            for workload in workloads
            for part in split_by_user(workload)
        ]
        self._draws.observe(snapshot)
        self._unused.observe(snapshot, workloads)
        self._keys = {consumer: workload.key for workload, consumer in consumers}
        # Forget the pauses of GPUs that are in use again.
        self._pauses = {
            key: hours for key, hours in self._pauses.items() if self._unused.quiet_seconds(*key)
        }
        saved_watts = self._estimate(consumers, readings, context)
        charged = {consumer for mark in self.marks.values() for consumer, _ in mark.shares}
        ended = (charged - self._keys.keys()) & self._last_speeds.keys()
        self._last_speeds = self.speeds | {
            consumer: self._last_speeds[consumer] for consumer in ended
        }
        for workload, latency in self._latency.observe(snapshot, workloads):
            hour = int(context.unix_seconds // HOUR_SECONDS)
            self._usage(hour, self._identify(workload), context).add(latency)

        # A GPU's mark holds its previous reading, and its consumers at that time.
        for gpu in snapshot.gpus:
            if gpu.reading is None:
                continue
            now = snapshot.taken_at_seconds - (gpu.age_seconds or 0)
            mark = self.marks.get(gpu.uuid)
            if mark is not None and abs(now - mark.at_seconds) < 1e-3:
                continue  # no new reading
            shares = _shares(gpu, consumers) if consumers else _IDLE
            if not any(consumer.kind == UNMANAGED for consumer in shares):
                self._held_at[gpu.uuid] = now
            elif mark and now - self._held_at.get(gpu.uuid, -_STALE_SECONDS) < _STALE_SECONDS:
                # A job that has just exited still shows as load without an owner.
                shares = dict(mark.shares)
            if mark is not None:
                self._account(gpu, mark, now, shares, saved_watts, context)
            is_counter = gpu.energy_source == "counter"
            self.marks[gpu.uuid] = GpuMark(
                now,
                gpu.energy_joules_total,
                is_counter,
                list(shares.items()),
                gpu.energy_correction_joules,
            )

    def _identify(self, workload: Workload) -> Consumer:
        """Return the consumer for a workload, and correct the name of its earlier usage.

        A job's processes can appear before the scheduler lists the job, and can outlast the
        listing. At those times only an ID from the cgroup is known. That ID is remembered as an
        alias of the listed job, so that all of the job's usage ends up under one name.
        """
        consumer = _consumer(workload)
        if workload.job is not None:
            self.accounts[_kind_and_id(consumer)] = account_of(workload.job)
        if workload.tracked is None:
            return self._aliases.get(_kind_and_id(consumer), consumer)
        if consumer.kind == "slurm" and (account := workload.labels.get("account")):
            self.accounts[_kind_and_id(consumer)] = _storable(account)
        keys = {_kind_and_id(consumer), (consumer.kind, workload.tracked.job.cgroup_id)}
        if any(self._aliases.get(key) != consumer for key in keys):
            aliases = dict.fromkeys(keys, consumer)
            self._aliases = dict(list((self._aliases | aliases).items())[-_ALIASES_MAX:])
            self.renamed |= aliases
            misnamed = [bucket for bucket in self.pending if _kind_and_id(bucket.consumer) in keys]
            for bucket in misnamed:
                usage = self.pending.pop(bucket)
                self.pending.setdefault(bucket._replace(consumer=consumer), Usage()).add(usage)
            for mark in self.marks.values():
                mark.shares = [
                    (aliases.get(_kind_and_id(holder), holder), share)
                    for holder, share in mark.shares
                ]
        return consumer

    def _estimate(
        self,
        consumers: Sequence[tuple[Workload, Consumer]],
        readings: Mapping[str, GpuReading],
        context: MeterContext,
    ) -> dict[Consumer, float]:
        """Update speeds and optimizer savings. Return what fixed policy limits save per GPU."""
        self.speeds = {}
        saved_watts = {}
        self.measured = set()
        for workload, consumer in consumers:
            gpu_readings = [readings[uuid] for uuid in workload.gpus if uuid in readings]
            draw_ratio = self._draws.mean_ratio(gpu.identity.uuid for gpu in gpu_readings)
            job = workload.job
            # A curve learned for this workload overrides the job's curve, which overrides the
            # estimate from the readings.
            curve = (context.curve_of(job) if job else None) or running_curve(
                job, gpu_readings, draw_ratio, context.site_curve
            )
            if context.own_curve_of and (learned := context.own_curve_of(workload, gpu_readings)):
                curve = learned.curve
                if learned.is_measured:
                    self.measured.add(consumer)

            # Without an observed uncapped draw, use the draw that the job declares.
            expected_watts = job and job.spec and job.spec.expected_watts
            if (
                not draw_ratio
                and expected_watts
                and gpu_readings
                and gpu_readings[0].power_limit_max_watts
            ):
                draw_ratio = expected_watts / gpu_readings[0].power_limit_max_watts
            speed = estimate_speed(
                gpu_readings,
                curve,
                context.static_position,
                context.limit_source,
                context.own_limit,
                is_measured=consumer in self.measured,
            )
            if speed is not None:
                self.speeds[consumer] = speed

            # The optimizer reports a running total of its savings, so add only the increase.
            if (optimizer_total_joules := context.optimizer_joules.get(workload.key)) is not None:
                new_saved_joules = optimizer_total_joules - self._optimizer_joules.get(
                    workload.key, 0.0
                )
                hour = int(context.unix_seconds // HOUR_SECONDS)
                self._usage(hour, consumer, context).saved_joules += new_saved_joules
                # The part of another user has the same key.
                self._optimizer_joules[workload.key] = optimizer_total_joules
            elif draw_ratio and speed and speed.is_capped:
                gpu = gpu_readings[0]
                if context.limit_source(gpu.identity.uuid) == "policy":
                    # The saving is the uncapped power needed for the same work, minus the draw.
                    uncapped_watts = draw_ratio * (gpu.power_limit_max_watts or 0.0)
                    draw_watts = fmean(reading.power_watts or 0.0 for reading in gpu_readings)
                    saved_watts[consumer] = uncapped_watts * speed.ratio - draw_watts
        self._optimizer_joules = dict(context.optimizer_joules)
        return saved_watts

    def _account(
        self,
        gpu: GpuState,
        mark: GpuMark,
        now: float,
        shares: _Shares,
        saved_watts: Mapping[Consumer, float],
        context: MeterContext,
    ) -> None:
        """Divide the time and the energy since a GPU's mark among its consumers and hours."""
        assert gpu.reading is not None
        seconds = max(0.0, now - mark.at_seconds)
        is_gap = seconds > context.gap_seconds
        joules, is_measured = _energy(gpu, mark, seconds, is_gap=is_gap)
        previous_shares = dict(mark.shares)
        idle_joules = _IDLE_DRAW_RATIO * (gpu.reading.power_watts or 0.0) * seconds
        # A gap is charged to the present consumers only if nothing shows that others ran in it.
        if is_gap and (
            set(map(_kind_and_id, previous_shares)) != set(map(_kind_and_id, shares))
            or (shares == _IDLE and (joules or 0.0) > idle_joules)
        ):
            shares = _UNOBSERVED
        elif shares == _IDLE:
            shares = previous_shares or _IDLE  # a job that ended since the last reading

        # The interval may span several hours, each of which gets its fraction.
        busy_share = sum(share for consumer, share in shares.items() if consumer.kind != IDLE)
        is_exact = is_measured and len(shares) == 1 and not gpu.reading.is_mig_enabled
        is_use_known = gpu.reading.utilization_ratio is not None
        for hour, hour_fraction in _hours(context.unix_seconds, seconds):
            for consumer, share in shares.items():
                usage = self._usage(hour, consumer, context)
                held_seconds = seconds * hour_fraction * share
                usage.gpu_seconds += held_seconds
                if consumer.kind in FREE_KINDS:
                    usage.charged_seconds += held_seconds
                # Idle MIG instances get no energy while a workload uses the GPU.
                if not busy_share:
                    weight = 1.0
                elif consumer.kind == IDLE:
                    weight = 0.0
                else:
                    weight = share / busy_share
                held_joules = (joules or 0.0) * hour_fraction * weight
                if joules is not None:
                    _add_energy(usage, held_joules, held_seconds, is_exact=is_exact)
                context.rates.apply(usage)
                if consumer.kind == IDLE or (is_use_known and not is_gap):
                    usage.use_known_seconds += held_seconds
                    pause = Usage(unused_seconds=held_seconds, unused_joules=held_joules)
                    self._add_pause(gpu.uuid, consumer, hour, pause, context)
                if not is_gap and (speed := self._last_speeds.get(consumer)):
                    _add_work(usage, speed, held_seconds, gpu.reading.utilization_ratio)
                    _add_work(self.total, speed, held_seconds, gpu.reading.utilization_ratio)
                    if speed.is_capped and consumer in self.measured:
                        usage.measured_seconds += held_seconds
                    usage.saved_joules += saved_watts.get(consumer, 0.0) * held_seconds
        if shares is _UNOBSERVED:
            self._charge_ended_jobs(gpu.uuid, previous_shares, seconds, context)

    def _charge_ended_jobs(
        self, gpu: str, previous_shares: _Shares, gap_seconds: float, context: MeterContext
    ) -> None:
        """Move the GPU time of the jobs that exited during a gap from `UNOBSERVED` to those jobs.

        The journal says when they ran, but not what they drew. The energy therefore stays
        unobserved, and a report marks each job's own as a lower bound.
        """
        gap_start = context.unix_seconds - gap_seconds
        shares = {holder.id: share for holder, share in previous_shares.items()}
        for job in context.known_jobs():
            started, exited = job.started_unix_seconds, job.exited_unix_seconds
            if job.is_live or started is None or exited is None or exited <= gap_start:
                continue
            # A requeued job no longer lists its GPUs, and the mark may be older than a job's start.
            if job.id not in shares and gpu not in job.gpus:
                continue
            consumer = Consumer(OWN, job.id, _storable(job.name), _storable(job.owner.user))
            self.accounts[_kind_and_id(consumer)] = account_of(job)
            seconds = max(0.0, exited - max(started, gap_start))
            share = shares.get(job.id, 1.0)
            for hour, hour_fraction in _hours(exited, seconds):
                unobserved = self._usage(hour, Consumer(UNOBSERVED), context)
                held_seconds = min(seconds * hour_fraction * share, unobserved.gpu_seconds)
                unobserved.gpu_seconds -= held_seconds
                unobserved.charged_seconds -= held_seconds
                usage = self._usage(hour, consumer, context)
                usage.gpu_seconds += held_seconds
                context.rates.apply(usage)

    def _add_pause(
        self, gpu: str, consumer: Consumer, hour: int, pause: Usage, context: MeterContext
    ) -> None:
        """Hold back a quiet interval, and charge the whole pause once it is long enough."""
        key = self._keys.get(consumer)
        if key is None or not (seconds := self._unused.quiet_seconds(key, gpu)):
            return
        self._pauses.setdefault((key, gpu), {}).setdefault(hour, Usage()).add(pause)
        if seconds >= UNUSED_AFTER_SECONDS:
            for paused_hour, usage in self._pauses.pop((key, gpu)).items():
                self._usage(paused_hour, consumer, context).add(usage)

    def _usage(self, hour: int, consumer: Consumer, context: MeterContext) -> Usage:
        bucket = Bucket(hour, consumer, context.rates.currency)
        return self.pending.get(bucket) or self.pending.setdefault(bucket, Usage())


def _kind_and_id(consumer: Consumer) -> _KindAndId:
    return consumer.kind, consumer.id


def _storable(text: str) -> str:
    """Shorten a text, and replace the characters that UTF-8 cannot encode."""
    return text[:_TEXT_CHARACTERS_MAX].encode(errors="replace").decode()


def _uncorrected(mark: GpuMark) -> GpuMark:
    """Return a stored mark in terms of the device's counter, from which a new agent starts."""
    joules = None
    if mark.is_counter and mark.joules is not None:
        joules = mark.joules - mark.correction_joules
    return GpuMark(mark.at_seconds, joules, mark.is_counter, mark.shares)


def _add_energy(usage: Usage, joules: float, seconds: float, *, is_exact: bool) -> None:
    usage.metered_seconds += seconds
    usage.joules += joules
    usage.unpriced_joules += joules
    usage.unrated_joules += joules
    if not is_exact:
        usage.estimated_joules += joules


def _add_work(usage: Usage, speed: Speed, seconds: float, utilization: float | None) -> None:
    work = seconds * (1.0 if utilization is None else utilization)  # MIG hides the utilization
    usage.limit_known_seconds += seconds
    if speed.is_capped:
        usage.capped_seconds += seconds
    usage.uncapped_work += work
    usage.work += work * speed.ratio
    if speed.static_ratio is not None:
        usage.static_work += work * speed.static_ratio
        usage.compared_work += work
        usage.compared_static_work += work * speed.static_ratio
        usage.gained_work += work * (speed.ratio - speed.static_ratio)


def _energy(
    gpu: GpuState, mark: GpuMark, seconds: float, *, is_gap: bool
) -> tuple[float | None, bool]:
    """Return the joules since the mark, or None if unknown, and whether the hardware counted them.

    The increase of the energy total is used if it is plausible. Otherwise the present draw stands
    for the whole interval, unless that is a gap in the readings.
    """
    assert gpu.reading is not None
    total = gpu.energy_joules_total
    is_counter = gpu.energy_source == "counter"
    joules_max = gpu.reading.plausible_watts_max * (seconds + _STALE_SECONDS)
    draw = gpu.reading.power_watts
    is_measured = is_counter and mark.is_counter

    # Across a gap, only a hardware counter has kept counting.
    if total is not None and mark.joules is not None and (is_measured or not is_gap):
        joules_min = _GAP_DRAW_RATIO_MIN * (draw or 0.0) * seconds if is_gap else 0.0
        if joules_min <= total - mark.joules <= joules_max:
            return total - mark.joules, is_measured
        if (
            is_gap and total < mark.joules and total <= joules_max
        ):  # the counter was reset during the gap
            return total, False

    # The primary die reports the energy of the whole package.
    if gpu.reading.is_secondary_die:
        return 0.0, True
    if is_gap or draw is None:
        return None, False
    return draw * seconds, False


def _hours(end: float, seconds: float) -> Iterator[tuple[int, float]]:
    """Yield each hour that an interval touches, with its part of the interval."""
    seconds = min(seconds, _GAP_HOURS_MAX * HOUR_SECONDS)
    start = end - seconds
    last = int(end // HOUR_SECONDS)
    if start >= last * HOUR_SECONDS:
        yield last, 1.0
        return
    for hour in range(int(start // HOUR_SECONDS), last + 1):
        overlap = min(end, (hour + 1) * HOUR_SECONDS) - max(start, hour * HOUR_SECONDS)
        if overlap > 0:
            yield hour, overlap / seconds


def _consumer(workload: Workload) -> Consumer:
    """Name a workload. A pod's user is its namespace, and job mapping files count as Slurm."""
    kind = workload.manager
    job = workload.tracked
    name = workload.name
    user = declared_user(workload)
    if job is not None and kind != "kubernetes":
        name = job.job.name
    return Consumer(kind, _storable(workload.id), _storable(name), _storable(user))


def _shares(gpu: GpuState, consumers: Sequence[tuple[Workload, Consumer]]) -> _Shares:
    """Divide a GPU equally, or by MIG instance. Services beside a job are its overhead."""
    users = [(workload, consumer) for workload, consumer in consumers if gpu.uuid in workload.gpus]
    jobs = [
        (workload, consumer)
        for workload, consumer in users
        if workload.job or workload.kind in SCHEDULED_KINDS
    ]
    users = jobs or users
    if not users:
        return _IDLE

    # The size of each MIG instance, in multiprocessors.
    instance_sizes = {
        compute.uuid: compute.multiprocessor_count or 1
        for instance in (gpu.detail and gpu.detail.instances) or ()
        for compute in instance.compute_instances
    }
    holders: dict[str, set[Consumer]] = {}
    for workload, consumer in users:
        for use in workload.uses:
            if use.mig_uuid in instance_sizes:
                holders.setdefault(use.mig_uuid, set()).add(consumer)
    all_consumers = dict.fromkeys(consumer for _, consumer in users)
    if set().union(*holders.values()) != all_consumers.keys():
        # Not every consumer is known to hold a MIG instance.
        return dict.fromkeys(all_consumers, 1 / len(all_consumers))

    # Each instance counts by its size, divided equally among its holders.
    shares: _Shares = {}
    for uuid, size in instance_sizes.items():
        instance_holders = holders.get(uuid) or _IDLE
        for consumer in instance_holders:
            shares[consumer] = shares.get(consumer, 0) + size / sum(instance_sizes.values()) / len(
                instance_holders
            )
    return shares
