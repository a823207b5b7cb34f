"""Resumable checkpoint download: the I/O driver for `fetch_state` and `writer`.

The destination of a migration uses this module to copy a checkpoint from the source into its
*staging area*, a directory of the agent. The *manifest* lists the checkpoint's files with one hash
for each *chunk* of a file. A *claim* is the size and manifest digest that the source declared.
"""

import random
from collections.abc import Callable
from dataclasses import field
from functools import partial

import trio

from cluster.base.errors import Malformed
from cluster.base.structs import dataclass
from esnode.jobs.migration.checkpoints.blocking import DiskThreadPool, run_workers
from esnode.jobs.migration.checkpoints.errors import CheckpointRefused
from esnode.jobs.migration.checkpoints.fetch_state import (
    Chunk,
    FetchAborted,
    FetchRequest,
    FetchSettings,
    FetchState,
    Finished,
    Wait,
)
from esnode.jobs.migration.checkpoints.manifest import Manifest, decode_manifest, digest_of
from esnode.jobs.migration.checkpoints.progress import TransferProgress
from esnode.jobs.migration.checkpoints.requests import (
    CheckpointRequest,
    ManifestRange,
    Pieces,
    TransferId,
)
from esnode.jobs.migration.checkpoints.staging import (
    DeclaredSize,
    StagedCheckpoint,
    StagingArea,
    check_claim,
)
from esnode.jobs.migration.checkpoints.transport import (
    CheckpointTransport,
    TransferFailed,
    TransferRefused,
)
from esnode.jobs.migration.checkpoints.tree import hash_all
from esnode.jobs.migration.checkpoints.writer import CheckpointWriter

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
    """One checkpoint download.

    `run` reserves disk space, fetches the manifest, and verifies the chunks that an earlier attempt
    left. Then a few workers send the requests that `FetchState` chooses, and `CheckpointWriter`
    writes and verifies the responses.
    """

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
        writer = CheckpointWriter(staged, await self._fetch_manifest())
        await self._in_thread(writer.prepare)
        verified = await self._verify_written(writer)
        self._fetch_state = FetchState(
            writer.manifest,
            verified,
            settings=self._settings,
            rng=self._rng,
            now=self._clock(),
        )
        fetch = partial(self._fetch, self._fetch_state, writer)
        await run_workers(fetch, count=self._settings.window_count)
        await self._in_thread(writer.finish)
        return await self._threads.run(folder, partial(self._staging.settle, staged))

    async def _in_thread(self, work: Callable[[], None]) -> None:
        await self._threads.run(self._staging.folder, work, seconds=WHOLE_TREE_SECONDS)

    async def _fetch_manifest(self) -> Manifest:
        claim = self._ticket.claim
        gathered = bytearray()
        failures_count = 0
        deadline = self._clock() + self._settings.stall_seconds
        while len(gathered) < claim.manifest_bytes:
            size = min(MANIFEST_RANGE_BYTES, claim.manifest_bytes - len(gathered))
            request = ManifestRange(offset_bytes=len(gathered), size_bytes=size)
            try:
                parts = await self._ask(request, size)
            except TransferFailed as error:
                failures_count += 1
                is_refused = isinstance(error, TransferRefused)
                is_over = is_refused and failures_count >= self._settings.refusals_max
                if is_over or self._clock() >= deadline:
                    raise DownloadFailed(f"cannot fetch the manifest: {error}") from None
                await trio.sleep(self._wait_seconds(failures_count))
                continue
            gathered += b"".join(parts)
            failures_count = 0
            deadline = self._clock() + self._settings.stall_seconds
        if digest_of(bytes(gathered)) != claim.digest:
            raise DownloadFailed(
                "the received manifest does not match the checkpoint digest; retry the migration"
            )
        try:
            return decode_manifest(bytes(gathered))
        except Malformed as error:
            raise DownloadFailed(f"the received manifest is invalid: {error}") from None

    def _wait_seconds(self, failures_count: int) -> float:
        """Return an exponential backoff with jitter."""
        backoff_seconds = self._settings.retry_seconds_min * 2.0 ** min(failures_count - 1, 16)
        return min(backoff_seconds, self._settings.retry_seconds_max) * self._rng.uniform(0.5, 1.0)

    async def _ask(self, request: ManifestRange | Pieces, size_bytes: int) -> tuple[bytes, ...]:
        ticket = self._ticket
        question = CheckpointRequest(passage=ticket.passage, token=ticket.token, wanted=request)
        parts = await self._transport.ask(question)
        if sum(map(len, parts)) != size_bytes:
            raise TransferFailed(f"received {sum(map(len, parts))} bytes, expected {size_bytes}")
        return parts

    async def _verify_written(self, writer: CheckpointWriter) -> list[Chunk]:
        """Return the valid chunks left by an earlier attempt."""
        folder = writer.staged.folder
        written = await self._threads.run(
            folder, lambda: dict(writer.written()), seconds=WHOLE_TREE_SECONDS
        )
        chunk_of = {file_chunk: chunk for chunk, file_chunk in written.items()}
        hashes = await hash_all(writer.staged.tree, chunk_of, {}, self._threads)
        return [
            chunk_of[file_chunk]
            for file_chunk, actual_hash in hashes.items()
            if writer.hash_of(chunk_of[file_chunk]) == actual_hash
        ]

    async def _fetch(self, state: FetchState, writer: CheckpointWriter) -> None:
        while True:
            match state.next(self._clock()):
                case Finished():
                    return
                case FetchAborted(line=line):
                    raise DownloadFailed(line)
                case Wait(until_seconds=until):
                    with trio.move_on_after(max(until - self._clock(), 0.0)):
                        await self._changed.wait()
                case FetchRequest() as request:
                    await self._carry_out(request, state, writer)
                    self._changed.set()
                    self._changed = trio.Event()

    async def _carry_out(
        self, request: FetchRequest, state: FetchState, writer: CheckpointWriter
    ) -> None:
        started_at = self._clock()
        try:
            parts = await self._ask(Pieces(pieces=request.pieces), request.size_bytes)
        except TransferFailed as error:
            is_refused = isinstance(error, TransferRefused)
            state.failed(request.number, str(error), self._clock(), is_refused=is_refused)
            return
        state.arrived(self._clock() - started_at)
        folder = writer.staged.folder
        await self._threads.run(folder, partial(writer.store, request.pieces, parts))
        complete = state.stored(request.number)
        if complete:
            wrong = await self._threads.run(folder, partial(writer.check, complete))
            state.checked(complete, wrong, self._clock())
