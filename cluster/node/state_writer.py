"""Background persistence of cluster state, so that a slow or full disk does not block gossip.

The state has three parts. *Records* are certificates, admissions and operator commands. *High-water
marks* are the highest message versions seen from each member. The *incarnation number* (`epoch`)
orders this node's own signed messages, so it must be on disk before a message uses it.

Failed writes are retried. Only a pending incarnation write blocks sends.
"""

from collections.abc import Callable, Iterable, Mapping

import trio

from cluster.base.durable import StorageError
from cluster.base.ids import NodeId
from cluster.gossip.effects import HighWaterMark
from cluster.gossip.messages import Address
from cluster.identity.operator_records import SignedRecord
from cluster.membership.records import MembershipRecord
from cluster.node.state_store import ClusterStateStore

RETRY_SECONDS = 5.0
MASS_JOIN_COUNT = 32
"""This many records at once indicates a mass join."""
GATHER_SECONDS = 2.0
"""Write delay during a mass join. After a crash, the records are fetched from a seed again."""
QUEUED_RECORDS_MAX = 100_000
"""Queue limit. Excess records are fetched from peers after a restart."""


class ClusterStateWriter:
    """Queues and retries cluster state writes."""

    def __init__(self, store: ClusterStateStore, on_error: Callable[[str], None]) -> None:
        """`on_error` is called once when writes start failing."""
        self._state_store = store
        self._on_error = on_error
        # One queue for each log, so that a retry after one has failed cannot duplicate the other.
        self._operator_records: list[MembershipRecord] = []
        self._roster_records: list[MembershipRecord] = []
        self._marks: tuple[tuple[HighWaterMark, ...], Mapping[NodeId, Address]] | None = None
        self._epoch: int | None = None
        self._has_work = trio.Event()
        self._is_urgent = trio.Event()
        self._attempted = trio.Event()
        self.error: str | None = None
        """The current write error, if any."""

    @property
    def blocks_sends(self) -> bool:
        """Whether sends are blocked by a pending incarnation write."""
        return self._epoch is not None

    def persist_records(self, records: Iterable[MembershipRecord]) -> None:
        """Queue membership records."""
        count_before = len(self._roster_records)
        for record in records:
            queue = (
                self._operator_records if isinstance(record, SignedRecord) else self._roster_records
            )
            if len(queue) < QUEUED_RECORDS_MAX:
                queue.append(record)
        self._has_work.set()
        if self._operator_records or len(self._roster_records) - count_before < MASS_JOIN_COUNT:
            self._is_urgent.set()

    async def wait_persisted(self) -> str | None:
        """Wait until queued records are persisted; return the error if that fails."""
        while self._operator_records or self._roster_records:
            if self.error is not None:
                return self.error
            self._is_urgent.set()
            await self._attempted.wait()
        return None

    def persist_marks(
        self, marks: tuple[HighWaterMark, ...], addresses: Mapping[NodeId, Address]
    ) -> None:
        """Queue new high-water marks, replacing any pending ones."""
        self._marks = marks, addresses
        self._write_now()

    def persist_epoch(self, epoch: int) -> None:
        """Queue a new incarnation number and block sends until it is persisted."""
        self._epoch = epoch
        self._write_now()

    async def run(self) -> None:
        """Process the queue until cancelled."""
        # Power changes wait for the operator log, so it must not depend on the default pool.
        limiter = trio.CapacityLimiter(1)
        while True:
            await self._has_work.wait()
            with trio.move_on_after(GATHER_SECONDS):
                await self._is_urgent.wait()
            self._has_work = trio.Event()
            self._is_urgent = trio.Event()
            try:
                await trio.to_thread.run_sync(self._write, abandon_on_cancel=True, limiter=limiter)
                self.error = None
            except StorageError as error:
                if self.error is None:
                    self._on_error(str(error))
                self.error = str(error)
                self._notify_attempted()
                await trio.sleep(RETRY_SECONDS)
                self._write_now()
            self._notify_attempted()

    def _write_now(self) -> None:
        self._has_work.set()
        self._is_urgent.set()

    def _notify_attempted(self) -> None:
        attempted = self._attempted
        self._attempted = trio.Event()
        attempted.set()

    def _write(self) -> None:
        """Run in a worker thread. Items are dequeued only after they are persisted."""
        epoch = self._epoch
        if epoch is not None:
            self._state_store.persist_epoch(epoch)
            if self._epoch == epoch:  # otherwise a newer one was queued meanwhile
                self._epoch = None
        for queue in (self._operator_records, self._roster_records):
            records = list(queue)
            self._state_store.persist_records(records)
            del queue[: len(records)]
        marks = self._marks
        if marks is not None:
            self._state_store.persist_marks(*marks)
            if self._marks is marks:
                self._marks = None
