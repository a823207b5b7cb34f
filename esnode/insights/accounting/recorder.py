"""Runs a node's usage accounting: feeds the meter, persists its sums, and answers queries.

The *meter* divides each GPU's energy and time among the workloads, in memory. Its *marks* are the
time and energy counter up to which each GPU is accounted. The marks are stored with the usage, as
the *position*, so a restarted agent can account for the time in which it was down. A *loss* is a
period whose usage is known to be missing; reports that overlap that period say so.
"""

import copy
from collections.abc import Callable
from functools import partial

import msgspec
import structlog
import trio

from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.base.user_directory import name_of, name_of_group
from esnode.insights.accounting.meter import GpuMark, UsageMeter
from esnode.insights.accounting.sources import UsageSources
from esnode.insights.accounting.store import DAMAGED, StoreError, UsageLost, UsageStore
from esnode.insights.accounting.usage import (
    FREE_KINDS,
    HOUR_SECONDS,
    HOURS_MAX,
    Bucket,
    Consumer,
    Loss,
    NodeCost,
    NodeEnergy,
    Usage,
    UsageFile,
    UsagePage,
    UsageQuery,
    UsageRow,
    day_of,
    error_text,
)
from esnode.jobs.inventory.workloads import OWN
from esnode.model.readings.snapshot import Snapshot
from esnode.power.forecast.uncapped_draw import UncappedDraws

log = structlog.get_logger("esnode.accounting")

_WRITE_SECONDS = 60.0
_CHECK_SECONDS = 5.0
"""Shortest time between writes, which also follow each start or end of a workload."""
_LAST_WRITE_SECONDS = 0.3
_START_SECONDS = 3.0
"""How long a query waits for a starting agent; less than a peer waits for the answer."""
_STARTING = "the agent is starting, and has yet to count the usage while it was down; try again"
_PENDING_MAX = 5000
"""Rows kept in memory while the disk fails: three weeks of eight jobs."""


class _Position(msgspec.Struct):
    """How far the stored usage reaches. Field names are stored."""

    boot_id: str
    unix_seconds: float
    marks: dict[str, GpuMark]
    losses: dict[str, tuple[float, float]] = {}
    """By reason: the Unix times between which usage was lost."""
    uncapped_draws: dict[str, tuple[set[int], float | None]] = {}
    """By GPU: what its job drew without a power limit. A capped job never shows this draw again,
    and its estimated speed depends on it, so it must survive a restart.
    """


class UsageRecorder:
    """The accounting controller.

    `observe` feeds the `UsageMeter` on each tick. `run` moves the meter's pending usage to the
    `UsageStore`, together with the position up to which the GPUs are accounted. `page` answers a
    query from both. Only a worker thread touches the disk, and usage stays in memory while the disk
    fails.
    """

    def __init__(
        self, sources: UsageSources, store: UsageStore, draws: UncappedDraws | None = None
    ) -> None:
        self._draws = draws or UncappedDraws()
        self._sources = sources
        self._store = store
        self._meter: UsageMeter | None = None
        self._readings: list[object] = []
        self._workloads: list[tuple[str, str]] = []
        self._changed = trio.Event()
        self._lock = trio.Lock()
        """Keeps a query from missing the rows that are being written."""
        self._thread = trio.CapacityLimiter(1)
        self._is_writing = False
        # User names by UID.
        self._names: dict[str, str] = {}
        # Group names by ID.
        self._groups: dict[str, str] = {}
        self._write_error = ""
        self._load_error = ""
        self._boot_id = ""
        self._losses: dict[str, tuple[float, float]] = {}
        self._node_energy: dict[int, NodeEnergy] = {}
        """Not written yet, by hour."""
        self._node_costs: dict[tuple[int, str], NodeCost] = {}
        """Not written yet, by hour and currency."""
        self._node_joules: float | None = None
        self._pause: trio.CancelScope | None = None
        """The wait for the next write, while that wait lasts."""
        self._flushed: trio.Event | None = None
        """Set by the next write; None unless a caller of `flush` waits for one."""
        self.stored_until: float | None = None
        """The Unix time up to which the file has all usage; None until this agent has written."""
        self._downtime: trio.Event | None = None
        """Pending until the time for which the agent was down is accounted."""

    async def run(self) -> None:
        """Restore the position, then persist usage until cancelled."""
        if self._meter is None:
            self._boot_id = self._sources.boot_id()
            marks = await self._load_marks()
            self._downtime = trio.Event() if marks else None
            await self._sources.wait_until_ready()
            self._meter = UsageMeter(marks, self._draws)
            if not marks:  # without a stored position, a crash would lose the downtime too
                self._changed.set()
        try:
            while True:
                if self._flushed is None:
                    await self._wait_for_next_write()
                flushed, self._flushed = self._flushed, None
                self._changed = trio.Event()
                try:
                    await self._write(self._meter)
                finally:
                    if flushed is not None:
                        flushed.set()
        finally:
            if not self._is_writing:  # otherwise the next start continues from the stored position
                with trio.move_on_after(_LAST_WRITE_SECONDS, shield=True):
                    await self._write(self._meter)

    async def _wait_for_next_write(self) -> None:
        with trio.CancelScope() as self._pause:
            await trio.sleep(_CHECK_SECONDS)
            with trio.move_on_after(_WRITE_SECONDS - _CHECK_SECONDS):
                await self._changed.wait()

    async def flush(self) -> None:
        """Wait until the pending usage is written, or that write has failed.

        The write runs in the recorder's own task, so a caller's timeout cannot interrupt it.
        """
        if self._meter is None:
            return
        if self._flushed is None:
            self._flushed = trio.Event()
        if self._pause is not None:
            self._pause.cancel()
        await self._flushed.wait()

    async def read[T](self, work: Callable[[UsageStore], T]) -> T:
        """Read from the usage file in its thread. Raises `StoreError`."""
        return await self._in_thread(partial(work, self._store))

    @property
    def is_storing(self) -> bool:
        """Whether the last write succeeded, and the agent's downtime has been counted."""
        return not self._write_error and self._downtime is None

    @property
    def losses(self) -> list[Loss]:
        """The periods whose usage is known to be missing."""
        return [Loss(reason, *period) for reason, period in self._losses.items()]

    def observe(self, snapshot: Snapshot) -> None:
        """Account a snapshot if it has a new GPU reading."""
        self._add_node_energy(snapshot)
        readings: list[object] = [gpu.reading for gpu in snapshot.gpus]
        if self._meter is not None and self._downtime is not None:
            self._downtime.set()
            self._downtime = None
        # The same objects as last time mean that no GPU has been read since then.
        if self._meter is None or list(map(id, readings)) == list(map(id, self._readings)):
            return
        self._readings = readings
        workloads = self._sources.workloads(snapshot)
        self._meter.observe(snapshot, workloads, self._sources.context(is_busy=bool(workloads)))
        if (keys := [workload.key for workload in workloads]) != self._workloads:
            self._workloads = keys
            self._changed.set()
        while len(pending := self._meter.pending) > _PENDING_MAX:
            oldest = next(iter(pending))
            del pending[oldest]
            start = oldest.hour * HOUR_SECONDS
            self._note_loss("the disk failed for too long", start, start + HOUR_SECONDS)

    @property
    def work_seconds(self) -> tuple[tuple[str, float], ...]:
        """The work since the agent started, by the name of its metric."""
        if self._meter is None:
            return ()
        total = self._meter.total
        return (
            ("uncapped", total.uncapped_work),
            ("done", total.work),
            ("budgeted", total.compared_work),
            ("budgeted_done", round(total.static_work + total.gained_work, 3)),
            ("static", total.static_work),
        )

    def _add_node_energy(self, snapshot: Snapshot) -> None:
        total = snapshot.power.node_energy_joules_total
        node = snapshot.power.node
        before = self._node_joules
        self._node_joules = total
        if node is not None and total is not None and before is not None and total > before:
            hour = int(unix_seconds() // HOUR_SECONDS)
            energy = self._node_energy.setdefault(hour, NodeEnergy())
            energy.joules += total - before
            if node.is_estimated:
                energy.estimated_joules += total - before
            rates = self._sources.rates()
            if (cost := rates.cost_of(total - before)) is not None:
                priced = self._node_costs.setdefault((hour, rates.currency), NodeCost())
                priced.joules += total - before
                priced.cost += cost

    def _note_loss(self, reason: str, since: float, until: float) -> None:
        """Remember a loss for as long as the lost usage would have been kept."""
        if until > unix_seconds() - HOURS_MAX * HOUR_SECONDS:
            known_since, known_until = self._losses.get(reason, (since, until))
            self._losses[reason] = min(since, known_since), max(until, known_until)

    def _errors(self) -> str:
        """Return why usage may be incomplete, apart from the losses."""
        starting = "" if self._downtime is None else _STARTING
        return "; ".join(filter(None, (self._write_error, self._load_error, starting)))

    async def page(self, query: UsageQuery) -> UsagePage:
        """Return a page of this node's usage, including what is not written yet."""
        # Just after a start, wait briefly until the agent's downtime has been accounted.
        if self._downtime is not None:
            with trio.move_on_after(_START_SECONDS):
                await self._downtime.wait()
        rates = self._sources.rates()
        meter = self._meter or UsageMeter()
        await self._look_up_users(meter)
        async with self._lock:
            try:
                page = await self._in_thread(partial(self._store.page, query, rates.currency))
            except UsageLost:
                page = UsagePage()
            except StoreError as error:
                page = UsagePage(error=f"cannot read {error}")
            for hour, energy in self._node_energy.items():
                if hour in query.hours:
                    page.node_energy = page.node_energy or NodeEnergy()
                    page.node_energy.joules += energy.joules
                    page.node_energy.estimated_joules += energy.estimated_joules
            page.node_cost = page.node_cost or NodeCost()
            for (hour, currency), priced in self._node_costs.items():
                if hour in query.hours and currency == rates.currency:
                    page.node_cost.joules += priced.joules
                    page.node_cost.cost += priced.cost
            hours = [bucket.hour for bucket in meter.pending]
            page.rows += self._pending_rows(meter, query, page.last, rates.currency)

        rates.apply_to_page(page)
        page.first_hour = page.first_hour or min(hours, default=None)
        file_id = page.file.id if page.file else ""
        page.file = UsageFile(file_id, page.error or self._errors(), self.losses)
        page.error = error_text(page.file.error, page.file.losses, query.hours)
        return page

    def _pending_rows(
        self, meter: UsageMeter, query: UsageQuery, last: tuple[str, str] | None, currency: str
    ) -> list[UsageRow]:
        """Return the unwritten usage and present speeds of the groups on one page.

        The page covers the groups after `query.after`, up to and including `last`. If `last` is
        None, it covers all the remaining groups.
        """
        rows = [
            UsageRow(consumer, Usage(), speed.ratio, consumer in meter.measured)
            for consumer, speed in meter.speeds.items()
            if query.job in ("", consumer.id, consumer.name)
        ]
        # Present speeds belong only in a report by job whose period includes the present.
        if query.by != "job" or not query.since <= unix_seconds() < query.until:
            rows = []

        # Costs in different currencies cannot be added, so those in another count as unpriced.
        sums: dict[tuple[Consumer, str], Usage] = {}
        hours = query.hours
        for bucket, usage in meter.pending.items():
            consumer = bucket.consumer
            if bucket.hour in hours and query.job in ("", consumer.id, consumer.name):
                if query.by == "day":
                    consumer = consumer._replace(id=day_of(bucket.hour))
                sums.setdefault((consumer, bucket.currency), Usage()).add(usage)
        for (consumer, priced_in), usage in sums.items():
            if priced_in != currency:
                usage.cost = 0.0
                usage.unpriced_joules = usage.joules
                if consumer.kind not in FREE_KINDS:
                    usage.charge = 0.0
                    usage.charged_seconds = 0.0
            rows.append(UsageRow(consumer, usage))

        accounts = self._named_accounts(meter)
        for row in rows:
            row.consumer = self._named(row.consumer)
            if query.by == "account":
                account = accounts.get((row.consumer.kind, row.consumer.id), "")
                row.consumer = row.consumer._replace(id=account)
        return [
            row
            for row in rows
            if (query.after is None or query.group_of(row.consumer) > query.after)
            and (last is None or query.group_of(row.consumer) <= last)
        ]

    async def _load_marks(self) -> dict[str, GpuMark]:
        """Return the stored marks, and restore the losses. Empty if there is no usable position."""
        if damaged := await self._in_thread(self._store.damaged_unix_seconds):
            self._note_loss(DAMAGED, 0.0, damaged)  # the last agent may not have persisted this
        try:
            stored = await self._in_thread(self._store.position)
            if stored is None:
                return {}
            position = msgspec.json.decode(stored, type=_Position)
        except UsageLost:
            return {}
        except (StoreError, msgspec.DecodeError) as error:
            log.warning("usage_not_loaded", detail=str(error))
            self._load_error = f"earlier usage may be missing: {error}"
            return {}
        for reason, (since, until) in position.losses.items():
            self._note_loss(reason, since, until)
        if position.boot_id != self._boot_id:  # counters and the monotonic clock began again
            # Estimate the last write's time on the new monotonic clock, at the earliest the boot.
            started = max(0.0, monotonic_seconds() - max(0, unix_seconds() - position.unix_seconds))
            return {uuid: GpuMark(started, 0.0, True, []) for uuid in position.marks}
        self._draws.restore(position.uncapped_draws)
        return position.marks

    async def _write(self, meter: UsageMeter) -> None:
        """Store the pending usage and the position together.

        On failure, the usage stays pending. The meter keeps running during the write, so the batch
        is taken out of it first.
        """
        await self._look_up_users(meter)
        async with self._lock:
            if not (meter.pending or self._node_energy):
                return
            batch: dict[Bucket, Usage] = {}
            for bucket, usage in meter.pending.items():
                named = bucket._replace(consumer=self._named(bucket.consumer))
                batch.setdefault(named, Usage()).add(usage)
            position = _Position(self._boot_id, unix_seconds(), copy.deepcopy(meter.marks))
            position.uncapped_draws = self._draws.records()
            renamed = dict(meter.renamed)
            accounts = self._named_accounts(meter)
            node_energy = copy.deepcopy(self._node_energy)
            node_costs = copy.deepcopy(self._node_costs)
            is_caught_up = self._downtime is None
            meter.pending = {}
            self._is_writing = True

            async def add() -> None:
                position.losses = self._losses
                encoded = msgspec.json.encode(position)
                await self._in_thread(
                    partial(
                        self._store.add,
                        batch,
                        encoded,
                        renamed=renamed,
                        node_energy=node_energy,
                        node_costs=node_costs,
                        accounts=accounts,
                    )
                )

            try:
                try:
                    await add()
                except UsageLost:
                    await add()  # starts a new file, with the loss
                self._write_error = ""
                if is_caught_up:
                    self.stored_until = position.unix_seconds
                # Forget what has been written, but not what the meter has added meanwhile.
                meter.renamed = dict(meter.renamed.items() - renamed.items())
                recent = {
                    (bucket.consumer.kind, bucket.consumer.id)
                    for bucket in (*batch, *meter.pending)
                }
                meter.accounts = {
                    job: account for job, account in meter.accounts.items() if job in recent
                }
                self._forget_written(node_energy, node_costs)
            except StoreError as error:
                for bucket, usage in meter.pending.items():
                    batch.setdefault(bucket, Usage()).add(usage)
                meter.pending = batch
                if not self._write_error:
                    log.warning("usage_not_persisted", detail=str(error))
                self._write_error = f"new usage is only in memory: cannot write {error}"
            self._is_writing = False

    def _forget_written(
        self, written: dict[int, NodeEnergy], costs: dict[tuple[int, str], NodeCost]
    ) -> None:
        """Subtract the written energy and cost, and keep what was added during the write."""
        for key, priced in costs.items():
            unwritten = self._node_costs[key]
            unwritten.joules -= priced.joules
            unwritten.cost -= priced.cost
            if not unwritten.joules:
                del self._node_costs[key]
        for hour, energy in written.items():
            left = self._node_energy[hour]
            left.joules -= energy.joules
            left.estimated_joules -= energy.estimated_joules
            if not left.joules:
                del self._node_energy[hour]

    async def _look_up_users(self, meter: UsageMeter) -> None:
        """Find the names of new users and groups, of which only the IDs are known."""
        for user in {bucket.consumer.user for bucket in meter.pending} - self._names.keys():
            if user.isdecimal() and len(user) < 10:
                self._names[user] = await name_of(int(user))
        for (kind, _), account in list(meter.accounts.items()):
            if _is_group_id(kind, account) and account not in self._groups:
                self._groups[account] = await name_of_group(int(account))

    def _named_accounts(self, meter: UsageMeter) -> dict[tuple[str, str], str]:
        """Return each job's account. A group whose name is not looked up yet is left for later."""
        return {
            (kind, job): self._groups.get(account, "") if _is_group_id(kind, account) else account
            for (kind, job), account in meter.accounts.items()
        }

    def _named(self, consumer: Consumer) -> Consumer:
        if consumer.kind == "kubernetes":
            return consumer
        return consumer._replace(user=self._names.get(consumer.user, consumer.user))

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        try:
            return await trio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=self._thread)
        except UsageLost as error:
            log.warning("usage_lost", detail=str(error))
            self._note_loss(str(error), 0.0, unix_seconds())
            self._changed.set()
            raise


def _is_group_id(kind: str, account: str) -> bool:
    return kind == OWN and account.isdecimal() and int(account) < 2**32
