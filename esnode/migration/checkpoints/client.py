"""Resumable checkpoint download: the I/O driver for `fetch_state` and `writer`."""

import random
from collections.abc import Callable
from dataclasses import field
from functools import partial

import trio

from cluster.base.errors import Malformed
from cluster.base.structs import dataclass
from esnode.migration.checkpoints.blocking import DiskThreadPool, run_workers
from esnode.migration.checkpoints.errors import CheckpointRefused
from esnode.migration.checkpoints.fetch_state import (
    Chunk,
    FetchAborted,
    FetchRequest,
    FetchSettings,
    FetchState,
    Finished,
    Wait,
)
from esnode.migration.checkpoints.manifest import Manifest, decode_manifest, digest_of
from esnode.migration.checkpoints.progress import TransferProgress
from esnode.migration.checkpoints.requests import (
    CheckpointRequest,
    ManifestRange,
    Pieces,
    TransferId,
    encode_checkpoint_request,
)
from esnode.migration.checkpoints.staging import (
    DeclaredSize,
    StagedCheckpoint,
    StagingArea,
    check_claim,
)
from esnode.migration.checkpoints.transport import (
    CheckpointTransport,
    TransferFailed,
    TransferRefused,
)
from esnode.migration.checkpoints.tree import hash_all
from esnode.migration.checkpoints.writer import CheckpointWriter

MANIFEST_RANGE_BYTES = 1024 * 1024
WHOLE_TREE_SECONDS = 600.0
"""Timeout for creating, scanning or syncing a whole tree."""


class DownloadFailed(CheckpointRefused):
    """The download failed. A retry resumes from the data already on disk."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DownloadTicket:
    """The identity, size and access token of a checkpoint offered by the source."""

    passage: TransferId
    claim: DeclaredSize
    token: bytes = field(repr=False)


class CheckpointDownload:
    """One checkpoint download."""

    def __init__(
        self,
        ticket: DownloadTicket,
        *,
        carrier: CheckpointTransport,
        staging: StagingArea,
        threads: DiskThreadPool,
        clock: Callable[[], float],
        rng: random.Random,
        settings: FetchSettings | None = None,
    ) -> None:
        self._ticket = ticket
        self._transport = carrier
        self._staging = staging
        self._threads = threads
        self._clock = clock
        self._rng = rng
        self._settings = settings or FetchSettings()
        self._fetch_state: FetchState | None = None
        self._changed = trio.Event()

    def progress(self) -> TransferProgress | None:
        """Return progress; None until the manifest is fetched and existing chunks are verified."""
        return None if self._fetch_state is None else self._fetch_state.progress(self._clock())

    async def manifest(self) -> Manifest:
        """Fetch only the manifest, for a checkpoint on shared storage.

        Raises:
            DownloadFailed: the fetch failed or the digest does not match.
            CheckpointRefused: the declared size exceeds the limits.
        """
        check_claim(self._ticket.claim)
        return await self._fetch_manifest()

    async def run(self) -> StagedCheckpoint:
        """Download and verify the checkpoint.

        Raises:
            NoDiskSpace: not enough disk space.
            DownloadFailed: the source is unreachable or its data does not match the manifest.
            CheckpointRefused: disk error or invalid manifest.
        """
        folder = self._staging.folder
        claim = self._ticket.claim
        staged = await self._threads.run(folder, partial(self._staging.claim, claim))
        if staged.is_whole:
            return staged
        filling = CheckpointWriter(staged, await self._fetch_manifest())
        await self._in_thread(filling.prepare)
        verified = await self._verify_written(filling)
        self._fetch_state = FetchState(
            filling.manifest,
            verified,
            settings=self._settings,
            rng=self._rng,
            now=self._clock(),
        )
        fetch = partial(self._fetch, self._fetch_state, filling)
        await run_workers(fetch, count=self._settings.window_count)
        await self._in_thread(filling.finish)
        return await self._threads.run(folder, partial(self._staging.settle, staged))

    async def _in_thread(self, work: Callable[[], None]) -> None:
        await self._threads.run(self._staging.folder, work, seconds=WHOLE_TREE_SECONDS)

    async def _fetch_manifest(self) -> Manifest:
        claim = self._ticket.claim
        gathered = bytearray()
        failures_count, line = 0, ""
        deadline = self._clock() + self._settings.stall_seconds
        while len(gathered) < claim.manifest_bytes:
            size = min(MANIFEST_RANGE_BYTES, claim.manifest_bytes - len(gathered))
            request = ManifestRange(offset_bytes=len(gathered), size_bytes=size)
            try:
                parts = await self._ask(request, size)
            except TransferFailed as error:
                line, failures_count = str(error), failures_count + 1
                is_over = isinstance(error, TransferRefused) and (
                    failures_count >= self._settings.refusals_max
                )
                if is_over or self._clock() >= deadline:
                    raise DownloadFailed(f"cannot fetch the manifest: {line}") from None
                await trio.sleep(self._wait_seconds(failures_count))
                continue
            gathered += b"".join(parts)
            failures_count, deadline = 0, self._clock() + self._settings.stall_seconds
        if digest_of(bytes(gathered)) != claim.digest:
            raise DownloadFailed(
                "the received manifest does not match the checkpoint digest; retry the migration"
            )
        try:
            return decode_manifest(bytes(gathered))
        except Malformed as error:
            raise DownloadFailed(f"the received manifest is invalid: {error}") from None

    def _wait_seconds(self, failures_count: int) -> float:
        seconds = self._settings.retry_seconds_min * 2.0 ** min(failures_count - 1, 16)
        return min(seconds, self._settings.retry_seconds_max) * self._rng.uniform(0.5, 1.0)

    async def _ask(self, request: ManifestRange | Pieces, size_bytes: int) -> tuple[bytes, ...]:
        ticket = self._ticket
        question = CheckpointRequest(passage=ticket.passage, token=ticket.token, wanted=request)
        parts = await self._transport.ask(encode_checkpoint_request(question))
        if sum(map(len, parts)) != size_bytes:
            raise TransferFailed(f"received {sum(map(len, parts))} bytes, expected {size_bytes}")
        return parts

    async def _verify_written(self, filling: CheckpointWriter) -> list[Chunk]:
        """Return the valid chunks left by an earlier attempt."""
        folder = filling.staged.folder
        written = await self._threads.run(
            folder, lambda: dict(filling.written()), seconds=WHOLE_TREE_SECONDS
        )
        chunk_of = {of: chunk for chunk, of in written.items()}
        hashes = await hash_all(filling.staged.tree, chunk_of, {}, self._threads)
        return [
            chunk_of[of] for of, found in hashes.items() if filling.hash_of(chunk_of[of]) == found
        ]

    async def _fetch(self, fetching: FetchState, filling: CheckpointWriter) -> None:
        while True:
            match fetching.next(self._clock()):
                case Finished():
                    return
                case FetchAborted(line=line):
                    raise DownloadFailed(line)
                case Wait(until_seconds=until):
                    with trio.move_on_after(max(until - self._clock(), 0.0)):
                        await self._changed.wait()
                case FetchRequest() as ask:
                    await self._carry_out(ask, fetching, filling)
                    self._changed.set()
                    self._changed = trio.Event()

    async def _carry_out(
        self, ask: FetchRequest, fetching: FetchState, filling: CheckpointWriter
    ) -> None:
        started_at = self._clock()
        try:
            parts = await self._ask(Pieces(pieces=ask.pieces), ask.size_bytes)
        except TransferFailed as error:
            is_refused = isinstance(error, TransferRefused)
            fetching.failed(ask.number, str(error), self._clock(), is_refused=is_refused)
            return
        fetching.arrived(self._clock() - started_at)
        folder = filling.staged.folder
        await self._threads.run(folder, partial(filling.store, ask.pieces, parts))
        complete = fetching.stored(ask.number)
        if complete:
            wrong = await self._threads.run(folder, partial(filling.check, complete))
            fetching.checked(complete, wrong, self._clock())
