"""Copies this node's usage file to its holders, and finds new holders when it needs them."""

import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec
import structlog
import trio

from cluster.base.errors import Malformed
from cluster.base.files import atomic_write
from cluster.base.ids import NodeId
from esnode.federation.cluster_peers import ClusterPeers
from esnode.federation.peers import PeerNode, PeerRequestFailed
from esnode.insights.accounting.copies.placement import (
    Holder,
    needs_holder,
    ranked,
    without_replaced,
)
from esnode.insights.accounting.copies.wire import (
    DAY_BYTES_MAX,
    DAYS_MAX,
    USAGE_COPY,
    CopyUpdate,
    day_parts,
    pack_day,
)
from esnode.insights.accounting.recorder import UsageRecorder
from esnode.insights.accounting.store import StoredDays, StoreError, UsageStore
from esnode.insights.accounting.usage import Rates

log = structlog.get_logger("esnode.accounting")

FILE_NAME = "usage-holders.json"
UPDATE_SECONDS = 240.0
"""Leaves time for a retry before a copy is five minutes behind."""
CHECK_SECONDS = 20.0
_FINISH_SECONDS = 3.0
_CANDIDATES_MAX = 4
"""The most peers that one check asks to become a holder."""


class _StoredHolders(msgspec.Struct):
    """The content of `FILE_NAME`."""

    format: int
    holders: dict[str, Holder]


class _Declined(Exception):
    """A peer takes no copy. The message says why."""


class CopySender:
    """The controller that keeps this node's copies current."""

    def __init__(
        self,
        recorder: UsageRecorder,
        peers: ClusterPeers,
        rates: Callable[[], Rates],
        state_folder: Path,
    ) -> None:
        self._recorder = recorder
        self._peers = peers
        self._rates = rates
        self._path = state_folder / FILE_NAME
        self._holders: dict[NodeId, Holder] = {}
        self._saved: bytes | None = None
        """The holders as the file has them; None until the file is read."""
        self._due: dict[NodeId, float] = {}
        """When each holder gets its next update, and when a candidate may be asked again."""
        self._failed_at: dict[NodeId, float] = {}
        """When each holder's silence was last added up."""
        self._sent: dict[NodeId, StoredDays] = {}
        """What each holder had after its last complete update."""
        self._searched_at = -math.inf
        self._own_id: NodeId | None = None
        self._is_finishing = False
        self._lock = trio.Lock()
        self._check = trio.CancelScope()
        self._thread = trio.CapacityLimiter(1)

    async def run(self) -> None:
        """Update the copies until cancelled."""
        while True:
            await trio.sleep(CHECK_SECONDS)
            async with self._lock:
                with trio.CancelScope() as self._check:
                    await self._update_due_copies()

    async def finish(self) -> None:
        """Complete the copies, before the agent stops or the node leaves its cluster."""
        if not self._peers.members():
            return
        self._check.cancel()  # it may be waiting for a silent holder
        with trio.move_on_after(_FINISH_SECONDS):
            async with self._lock:
                self._due.clear()
                self._searched_at = -math.inf
                self._is_finishing = True
                try:
                    await self._update_due_copies()
                finally:
                    self._is_finishing = False  # a node that has left may join again

    async def _update_due_copies(self) -> None:
        own = self._peers.own()
        if own is None or self._peers.why_cut_off():
            return
        if self._saved is None:
            await self._load_holders()
        if own.node_id != self._own_id:  # a new identity has no copy yet
            self._own_id = own.node_id
            self._due.clear()
        now = trio.current_time()
        if due := [node_id for node_id in self._holders if self._due.get(node_id, now) <= now]:
            await self._update_holders(due, now)
        if needs_holder(self._holders, own.rack) and not self._peers.is_discovering():
            await self._find_holders(own, now)
        await self._save_holders()

    async def _update_holders(self, due: list[NodeId], now: float) -> None:
        members = {peer.node_id: peer for peer in self._peers.roster()}
        if self._peers.own() is None:  # the cluster service has stopped meanwhile
            return
        async with trio.open_nursery() as nursery:
            for node_id in due:
                peer = members.get(node_id)
                if peer is None or peer.has_left or peer.is_replaced:
                    self._drop(node_id, "it is no longer a member")
                elif peer.is_live:
                    nursery.start_soon(self._update_holder, node_id, now)
                else:
                    self._note_silence(node_id, now)

    async def _update_holder(self, node_id: NodeId, now: float) -> None:
        holder = self._holders[node_id]
        try:
            await self._send(node_id)
        except _Declined as reason:
            self._drop(node_id, str(reason))
        except PeerRequestFailed:
            self._note_silence(node_id, now)
            self._due[node_id] = now + min(holder.silent_seconds, UPDATE_SECONDS)
        except StoreError:  # reports already say so, and the holder is not at fault
            pass
        else:
            holder.silent_seconds = 0.0
            self._failed_at.pop(node_id, None)
            self._due[node_id] = now + UPDATE_SECONDS

    def _note_silence(self, node_id: NodeId, now: float) -> None:
        self._holders[node_id].add_silence(now - self._failed_at.get(node_id, now))
        self._failed_at[node_id] = now

    def _drop(self, node_id: NodeId, reason: str) -> None:
        log.info("usage_holder_dropped", holder=self._peers.name_of(node_id), detail=reason)
        del self._holders[node_id]
        self._failed_at.pop(node_id, None)
        self._due[node_id] = trio.current_time() + UPDATE_SECONDS

    async def _find_holders(self, own: PeerNode, now: float) -> None:
        """Offer the copy to a few peers. Older agents, and those without accounting, refuse it."""
        has_enough = not needs_holder(self._holders, own.rack, own.rack)
        if has_enough and now - self._searched_at < UPDATE_SECONDS:
            return  # only a second rack is missing, and listing all members takes time
        self._searched_at = now
        peers = [peer for peer in self._peers.members() if peer.is_live]
        candidates = [
            peer
            for peer in peers
            if peer.node_id not in self._holders and self._due.get(peer.node_id, now) <= now
        ]
        for peer in ranked(own, candidates)[:_CANDIDATES_MAX]:
            if not needs_holder(self._holders, own.rack, peer.rack):
                return
            try:
                await self._send(peer.node_id)
            except StoreError:
                return
            except _Declined, PeerRequestFailed:
                # Every other peer gets its turn before this one is asked again.
                self._due[peer.node_id] = now + max(UPDATE_SECONDS, CHECK_SECONDS * len(peers))
            else:
                log.info("usage_holder_added", holder=peer.name)
                self._holders = without_replaced(self._holders | {peer.node_id: Holder(peer.rack)})
                self._due[peer.node_id] = now + UPDATE_SECONDS

    async def _send(self, node_id: NodeId) -> None:
        """Send the days that a peer lacks.

        Raises:
            _Declined: the peer is full.
            PeerRequestFailed: the peer's copy is not complete.
            StoreError: this node has nothing that it could send.
        """
        await self._recorder.flush()
        stored_until = self._recorder.stored_until  # before the days, which may only be newer
        is_final = self._is_finishing and self._recorder.is_storing
        file, versions = await self._recorder.read(UsageStore.days)
        if stored_until is None or not versions:
            raise StoreError("no usage is stored yet")
        versions = dict(sorted(versions.items())[-DAYS_MAX:])
        update = CopyUpdate(
            file, versions, stored_until, self._rates(), self._recorder.losses, is_final=is_final
        )
        # A first attempt sends only the hours that the peer should lack, and a second one the day.
        sent_file, bases = self._sent.pop(node_id, (file, {}))
        unsent = set(versions)
        day: int | None = max(versions, key=versions.__getitem__)  # the day that changed last
        while day is not None:
            if day not in unsent:
                raise PeerRequestFailed("the holder has not stored a day")
            base = bases.pop(day, 0)
            if sent_file != file or base > versions[day]:  # the file was replaced or restored
                base = 0
            if not base:
                unsent.remove(day)
            current, packed = await self._recorder.read(partial(_read_packed, day=day, base=base))
            if current.file != file or day not in current.versions:
                raise StoreError("the usage file has changed meanwhile")
            if len(packed) > DAY_BYTES_MAX:
                raise StoreError("a day is too large to be copied")
            versions[day] = current.versions[day]
            for part in day_parts(day, packed, base):
                update.part = part
                reply = await USAGE_COPY.ask(self._peers, node_id, update)
                if reply.declined:
                    raise _Declined(reply.declined)
                day = reply.wanted_day
        self._sent[node_id] = StoredDays(file, versions)

    async def _load_holders(self) -> None:
        """Without the file, the ranking of the peers usually leads to the same holders again."""
        with suppress(OSError, msgspec.DecodeError, Malformed):
            stored = msgspec.json.decode(
                await self._in_thread(self._path.read_bytes), type=_StoredHolders
            )
            self._holders = {NodeId.parse(node): holder for node, holder in stored.holders.items()}
        self._saved = self._encoded_holders()

    async def _save_holders(self) -> None:
        encoded = self._encoded_holders()
        if encoded != self._saved:
            with suppress(OSError):  # the next check tries again
                await self._in_thread(partial(atomic_write, self._path, encoded, fsync=False))
                self._saved = encoded

    def _encoded_holders(self) -> bytes:
        holders = {node_id.hex(): holder for node_id, holder in self._holders.items()}
        return msgspec.json.encode(_StoredHolders(1, holders))

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=self._thread)


def _read_packed(store: UsageStore, day: int, base: int) -> tuple[StoredDays, bytes]:
    days, rows = store.read_day(day, base)
    return days, pack_day(rows)
