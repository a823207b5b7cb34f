"""A holder's side: takes its peers' updates, and answers reports from the copies."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial

import structlog
import trio

from cluster.base.errors import Malformed, PeerFault
from cluster.base.ids import NodeId
from cluster.identity.chains import NodeIdentity
from esnode.base.clock import unix_seconds
from esnode.config.cluster_rates import CURRENCY, PRICES, RateSettings, currency_of, taken_rates
from esnode.federation.cluster_peers import ClusterPeers
from esnode.insights.accounting.copies.folder import CopyFolder, CopyRecord
from esnode.insights.accounting.copies.wire import DAY_BYTES_MAX, CopyReply, CopyUpdate, DayPart
from esnode.insights.accounting.store import StoreError
from esnode.insights.accounting.usage import (
    RATE_SETTINGS,
    CopySummary,
    Rates,
    UsageFile,
    UsagePage,
    UsageQuery,
)

log = structlog.get_logger("esnode.accounting")

_AGE_SECONDS = 600.0
_RECEIVING_BYTES_MAX = 4 * DAY_BYTES_MAX
_DayVersion = tuple[str, int, int]
"""A file, one of its days, and that day's version."""


class CopyHolder:
    """Stores and serves copies. Only a worker thread touches the disk."""

    def __init__(
        self, folder: CopyFolder, peers: ClusterPeers, cluster_rates: Callable[[], RateSettings]
    ) -> None:
        self._folder = folder
        self._peers = peers
        self._cluster_rates = cluster_rates
        self._thread = trio.CapacityLimiter(1)
        self._receiving: dict[NodeId, tuple[_DayVersion, bytearray]] = {}
        """By node, oldest first: the day of which only some parts have arrived."""

    async def run(self) -> None:
        """Age the copies until cancelled."""
        while True:
            await trio.sleep(_AGE_SECONDS)
            live = {peer.node_id.hex() for peer in self._peers.members() if peer.is_live}
            try:
                await self._in_thread(partial(self._folder.age, unix_seconds(), live))
            except StoreError as error:
                log.warning("usage_copies_not_aged", detail=str(error))

    async def answer_update(self, peer: NodeIdentity, update: CopyUpdate) -> CopyReply:
        """Update the caller's copy. The certificate names that copy, so no other node can."""
        packed_day = None
        if (part := update.part) is not None:
            if part.day not in update.versions:
                raise Malformed("the part belongs to no listed day")
            version = (update.file, part.day, update.versions[part.day])
            packed_day = self._receive(peer.node_id, version, part)
            if not part.is_last:
                return CopyReply(wanted_day=part.day)
        record = CopyRecord(
            summary=CopySummary(peer.node_id.hex(), peer.name, peer.rack, update.file),
            cluster=peer.cluster_id.hex(),
            rates=update.rates,
            losses=update.losses,
            updated_unix_seconds=unix_seconds(),
        )
        try:
            return await self._in_thread(partial(self._folder.update, record, update, packed_day))
        except StoreError as error:
            raise PeerFault(f"cannot store the copy: {error}") from None

    def _receive(self, node_id: NodeId, version: _DayVersion, part: DayPart) -> bytes | None:
        """Add a part, and return the day once it is whole. A part after a gap is dropped."""
        expected, received = self._receiving.pop(node_id, (version, bytearray()))
        if part.offset and (expected != version or part.offset > len(received)):
            return None
        received[part.offset :] = part.data  # a request may arrive twice
        if part.is_last:
            return bytes(received)
        self._receiving[node_id] = (version, received)
        while sum(len(data) for _, data in self._receiving.values()) > _RECEIVING_BYTES_MAX:
            del self._receiving[next(iter(self._receiving))]
        return None

    async def summaries(self) -> list[CopySummary]:
        """List the copies from this node's present cluster."""
        with suppress(StoreError):
            records = await self._in_thread(self._folder.records)
            return [record.summary for record in records if self._is_of_cluster(record)]
        return []

    async def page(self, query: UsageQuery, node: str, file: str) -> UsagePage:
        """Return a page of a copy. Raises `PeerFault` if the copy cannot be read."""
        try:
            record = await self._in_thread(partial(self._folder.record, node, file))
            if record is None or not self._is_of_cluster(record):
                raise PeerFault("this node holds no such copy")
            rates = _with_cluster_rates(record.rates, self._cluster_rates())
            store = self._folder.store(node, file)
            page = await self._in_thread(partial(store.page, query, rates.currency))
        except StoreError as error:
            raise PeerFault(f"cannot read the copy: {error}") from None
        rates.apply_to_page(page)
        page.file = UsageFile(file, losses=record.losses)
        return page

    def _is_of_cluster(self, record: CopyRecord) -> bool:
        cluster_id = self._peers.cluster_id()
        return cluster_id is not None and record.cluster == cluster_id.hex()

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=self._thread)


def _with_cluster_rates(last: Rates, cluster: RateSettings) -> Rates:
    """Add the cluster's rates to a node's last ones, as that node would if it still ran."""
    own = {key: rate for key, rate in zip(RATE_SETTINGS, last, strict=True) if rate is not None}
    if not any(key in own for key in PRICES) and any(key in cluster for key in PRICES):
        del own[CURRENCY]  # without a price, the node's currency was probably only the default
    settings = {CURRENCY: currency_of(cluster), **taken_rates(cluster, own), **own}
    return Rates(*map(settings.get, RATE_SETTINGS))  # type: ignore[arg-type]
