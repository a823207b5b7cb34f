"""Simulated ledger disk: ordered writes with latency, torn by crashes.

Entries are stored encoded, so every restart decodes the log as an agent does.
"""

import random
from collections.abc import Callable

from cluster.base.structs import dataclass
from cluster.power.ledger.state import LedgerEntry, LedgerSnapshot, LedgerState, Started, replay
from cluster.power.ledger.state_wire import decode_entry, encode_entry
from cluster.power.units import PowerDomainId
from simulations.world import World

WRITE_SECONDS = (0.0005, 0.008)
ENTRIES_MAX = 200
"""Longer logs are compacted at startup."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Write:
    """A pending write."""

    domain_id: PowerDomainId
    number: int
    entry: LedgerEntry


class Disk:
    """One node's logs, by power domain."""

    def __init__(
        self,
        world: World,
        chance: random.Random,
        *,
        on_disk: Callable[[PowerDomainId, LedgerEntry], None],
        delay_seconds: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """`on_disk` is called when an entry becomes durable."""
        self._world = world
        self._chance = chance
        self._on_disk = on_disk
        self._delay_seconds = delay_seconds
        self.logs: dict[PowerDomainId, list[bytes]] = {}
        self._queue: list[Write] = []
        self._writing: list[Write] = []
        self._incarnation = 0

    def append(self, write: Write, kept: Callable[[PowerDomainId, int], None]) -> None:
        """Append an entry. Entries queued during a write are committed as one batch."""
        self._queue.append(write)
        if not self._writing:
            self._begin(kept)

    def _begin(self, on_persisted: Callable[[PowerDomainId, int], None]) -> None:
        self._writing = self._queue
        self._queue = []
        incarnation = self._incarnation

        def end() -> None:
            if incarnation != self._incarnation:
                return
            written = self._writing
            self._writing = []
            for write in written:
                self._put(write)
            if self._queue:
                self._begin(on_persisted)
            for write in written:
                if incarnation == self._incarnation:
                    on_persisted(write.domain_id, write.number)

        self._world.after(self._chance.uniform(*WRITE_SECONDS) + self._delay_seconds(), end)

    def crash(self) -> None:
        """Persist a random prefix of the current batch and drop the rest."""
        self._incarnation += 1
        persisted = self._writing[: self._chance.randint(0, len(self._writing))]
        self._writing = []
        self._queue = []
        for write in persisted:
            self._put(write)

    def set_back(self, count: int) -> int:
        """Drop up to `count` recent entries, like a restored backup; return the number dropped."""
        forgotten = 0
        for domain_id, log in self.logs.items():
            # The log keeps its first entry that is not a start record.
            is_start = (isinstance(decode_entry(entry), Started) for entry in log)
            first = next((index for index, skip in enumerate(is_start) if not skip), 0)
            keep = max(first + 1, len(log) - count)
            forgotten += len(log) - keep
            self.logs[domain_id] = log[:keep]
        return forgotten

    def _put(self, write: Write) -> None:
        self.logs.setdefault(write.domain_id, []).append(encode_entry(write.entry))
        self._on_disk(write.domain_id, write.entry)

    def read(
        self, empty: Callable[[PowerDomainId], LedgerState]
    ) -> dict[PowerDomainId, LedgerState]:
        """Replay the logs and return each domain's state."""
        ledgers = {}
        for domain_id, log in self.logs.items():
            state = replay(empty(domain_id), (decode_entry(entry) for entry in log))
            ledgers[domain_id] = state
            if len(log) > ENTRIES_MAX:
                self.logs[domain_id] = [encode_entry(LedgerSnapshot(state=state))]
        return ledgers
