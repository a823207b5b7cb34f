"""The taker's end: carries a checkpoint here, however often the way breaks.

Its own file because it is where waiting happens: what to ask next is `fetching`'s business, what to
do with the bytes is `filling`'s. Two tasks ask and write; everything that ends a transfer is one
line, and what has been verified until then lies on the disk for the next try.
"""

import random
from collections.abc import Callable
from dataclasses import field
from functools import partial

import trio

from cluster.base.errors import Malformed
from cluster.base.structs import dataclass
from esnode.migration.checkpoints.blocking import Threads, side_by_side
from esnode.migration.checkpoints.errors import CheckpointRefused
from esnode.migration.checkpoints.fetch_state import (
    Ask,
    Chunk,
    Fetching,
    FetchSettings,
    Finished,
    GivenUp,
    Wait,
)
from esnode.migration.checkpoints.manifest import Manifest, decode_manifest, digest_of
from esnode.migration.checkpoints.progress import Progress
from esnode.migration.checkpoints.requests import (
    ManifestRange,
    Passage,
    Pieces,
    Question,
    encode_question,
)
from esnode.migration.checkpoints.staging import Claim, Staged, Staging, check_claim
from esnode.migration.checkpoints.transport import Carrier, CarryFailed, CarryRefused
from esnode.migration.checkpoints.tree import hash_all
from esnode.migration.checkpoints.writer import Filling

MANIFEST_RANGE_BYTES = 1024 * 1024
WHOLE_TREE_SECONDS = 600.0
"""For all names of a tree to be made or looked at, and for what is written to reach the disk."""


class PullFailed(CheckpointRefused):
    """The checkpoint did not come. What did lies there; another try goes on from it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ticket:
    """What the giver tells whoever may take a checkpoint."""

    passage: Passage
    claim: Claim
    token: bytes = field(repr=False)


class Pull:
    """One transfer to here."""

    def __init__(
        self,
        ticket: Ticket,
        *,
        carrier: Carrier,
        staging: Staging,
        threads: Threads,
        clock: Callable[[], float],
        rng: random.Random,
        settings: FetchSettings | None = None,
    ) -> None:
        self._ticket = ticket
        self._carrier = carrier
        self._staging = staging
        self._threads = threads
        self._clock = clock
        self._rng = rng
        self._settings = settings or FetchSettings()
        self._fetching: Fetching | None = None
        self._changed = trio.Event()

    def progress(self) -> Progress | None:
        """How far it is; None while that is not known: before the manifest is here, and while what
        lies here from an earlier try is looked at.
        """
        return None if self._fetching is None else self._fetching.progress(self._clock())

    async def manifest(self) -> Manifest:
        """The description alone, for whoever sees the same files.

        Raises:
            PullFailed: it does not come, or is not the one that it should be.
            CheckpointRefused: it is said to be larger than any.
        """
        check_claim(self._ticket.claim)
        return await self._fetch_manifest()

    async def run(self) -> Staged:
        """Carry it here.

        Raises:
            NoRoom: there is no place for it.
            PullFailed: the giver does not answer, or what it gives is not what it described.
            CheckpointRefused: the disk refuses, or the manifest is none.
        """
        folder = self._staging.folder
        claim = self._ticket.claim
        staged = await self._threads.run(folder, partial(self._staging.claim, claim))
        if staged.is_whole:
            return staged
        filling = Filling(staged, await self._fetch_manifest())
        await self._in_thread(filling.prepare)
        verified = await self._verify_written(filling)
        self._fetching = Fetching(
            filling.manifest,
            verified,
            settings=self._settings,
            rng=self._rng,
            now=self._clock(),
        )
        fetch = partial(self._fetch, self._fetching, filling)
        await side_by_side(fetch, count=self._settings.window_count)
        await self._in_thread(filling.finish)
        return await self._threads.run(folder, partial(self._staging.settle, staged))

    async def _in_thread(self, work: Callable[[], None]) -> None:
        await self._threads.run(self._staging.folder, work, seconds=WHOLE_TREE_SECONDS)

    # -- the manifest -----------------------------------------------------------------------------

    async def _fetch_manifest(self) -> Manifest:
        claim = self._ticket.claim
        gathered = bytearray()
        failures_count, line = 0, ""
        deadline = self._clock() + self._settings.stall_seconds
        while len(gathered) < claim.manifest_bytes:
            size = min(MANIFEST_RANGE_BYTES, claim.manifest_bytes - len(gathered))
            wanted = ManifestRange(offset_bytes=len(gathered), size_bytes=size)
            try:
                parts = await self._ask(wanted, size)
            except CarryFailed as error:
                line, failures_count = str(error), failures_count + 1
                is_over = isinstance(error, CarryRefused) and (
                    failures_count >= self._settings.refusals_max
                )
                if is_over or self._clock() >= deadline:
                    raise PullFailed(f"no manifest came: {line}") from None
                await trio.sleep(self._wait_seconds(failures_count))
                continue
            gathered += b"".join(parts)
            failures_count, deadline = 0, self._clock() + self._settings.stall_seconds
        if digest_of(bytes(gathered)) != claim.digest:
            raise PullFailed(
                "the manifest that came is not that of the checkpoint; ask for another"
            )
        try:
            return decode_manifest(bytes(gathered))
        except Malformed as error:
            raise PullFailed(f"the manifest that came cannot be used: {error}") from None

    def _wait_seconds(self, failures_count: int) -> float:
        seconds = self._settings.retry_seconds_min * 2.0 ** min(failures_count - 1, 16)
        return min(seconds, self._settings.retry_seconds_max) * self._rng.uniform(0.5, 1.0)

    async def _ask(self, wanted: ManifestRange | Pieces, size_bytes: int) -> tuple[bytes, ...]:
        ticket = self._ticket
        question = Question(passage=ticket.passage, token=ticket.token, wanted=wanted)
        parts = await self._carrier.ask(encode_question(question))
        if sum(map(len, parts)) != size_bytes:
            raise CarryFailed(f"an answer of {sum(map(len, parts))} bytes, not of {size_bytes}")
        return parts

    # -- what lies here already -------------------------------------------------------------------

    async def _verify_written(self, filling: Filling) -> list[Chunk]:
        """The chunks of an earlier try that are right."""
        folder = filling.staged.folder
        written = await self._threads.run(
            folder, lambda: dict(filling.written()), seconds=WHOLE_TREE_SECONDS
        )
        chunk_of = {of: chunk for chunk, of in written.items()}
        hashes = await hash_all(filling.staged.tree, chunk_of, {}, self._threads)
        return [
            chunk_of[of] for of, found in hashes.items() if filling.hash_of(chunk_of[of]) == found
        ]

    # -- the content ------------------------------------------------------------------------------

    async def _fetch(self, fetching: Fetching, filling: Filling) -> None:
        while True:
            match fetching.next(self._clock()):
                case Finished():
                    return
                case GivenUp(line=line):
                    raise PullFailed(line)
                case Wait(until_seconds=until):
                    with trio.move_on_after(max(until - self._clock(), 0.0)):
                        await self._changed.wait()
                case Ask() as ask:
                    await self._carry_out(ask, fetching, filling)
                    self._changed.set()
                    self._changed = trio.Event()

    async def _carry_out(self, ask: Ask, fetching: Fetching, filling: Filling) -> None:
        began = self._clock()
        try:
            parts = await self._ask(Pieces(pieces=ask.pieces), ask.size_bytes)
        except CarryFailed as error:
            is_refused = isinstance(error, CarryRefused)
            fetching.failed(ask.number, str(error), self._clock(), is_refused=is_refused)
            return
        fetching.arrived(self._clock() - began)
        folder = filling.staged.folder
        await self._threads.run(folder, partial(filling.store, ask.pieces, parts))
        complete = fetching.stored(ask.number)
        if complete:
            wrong = await self._threads.run(folder, partial(filling.check, complete))
            fetching.checked(complete, wrong, self._clock())
