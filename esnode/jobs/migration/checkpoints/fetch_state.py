"""I/O-free state machine for a checkpoint download: windowing, pacing, retries and timeouts.

Chunks are requested in order, small ones batched. Request size grows while responses are fast.
Failed ranges are retried first, in smaller requests, with exponential backoff. The download fails
after repeated hash mismatches of one chunk, consecutive refusals, or a stall.

A *chunk* is the part of a file that one hash in the checkpoint's manifest covers. A *piece* is a
byte range within one chunk, and a request asks for one or more pieces.
"""

import random
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import field
from typing import TypeAlias

from cluster.base.structs import dataclass
from esnode.jobs.migration.checkpoints.errors import escape_name
from esnode.jobs.migration.checkpoints.manifest import Manifest
from esnode.jobs.migration.checkpoints.progress import TransferMeter, TransferProgress
from esnode.jobs.migration.checkpoints.requests import PIECES_MAX, RANGE_BYTES_MAX, Piece

Chunk: TypeAlias = tuple[int, int]
"""Manifest entry index and chunk index."""

RANGE_BYTES_MIN = 64 * 1024
RANGE_BYTES_FIRST = 1024 * 1024
RATE_BYTES_PER_SECOND_MIN = 1024 * 1024
"""At much lower rates, one chunk takes longer than the stall timeout."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchSettings:
    """Tuning parameters of a download."""

    window_count: int = 2
    """Concurrent requests: one is in flight while the other response is written and hashed."""
    rate_bytes_per_second_max: int | None = None
    """Rate limit that protects job traffic; None for unlimited."""
    burst_seconds: float = 0.05
    """How far a request may run ahead of the rate limit."""
    quick_seconds: float = 0.25
    """Faster responses double the request size; responses four times slower halve it."""
    retry_seconds_min: float = 0.25
    retry_seconds_max: float = 10.0
    stall_seconds: float = 60.0
    """The download fails after this long without a verified chunk."""
    refusals_max: int = 5
    """Limit on consecutive refusals; a source that is starting up refuses briefly."""
    spoils_max: int = 3
    """Limit on hash mismatches per chunk."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchRequest:
    """Send a numbered request for these pieces."""

    number: int
    pieces: tuple[Piece, ...]

    @property
    def size_bytes(self) -> int:
        """The expected response size."""
        return sum(piece.size_bytes for piece in self.pieces)


@dataclass(frozen=True, slots=True, kw_only=True)
class Wait:
    """Wait until the deadline or the next response."""

    until_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Finished:
    """Every chunk is verified."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchAborted:
    """The download failed; `line` is the reason."""

    line: str


FetchAction: TypeAlias = FetchRequest | Wait | Finished | FetchAborted


@dataclass(slots=True, kw_only=True)
class _PartialChunk:
    """A chunk that is being fetched."""

    size_bytes: int
    asked_bytes: int = 0
    stored_bytes: int = 0
    retry_ranges: list[tuple[int, int]] = field(default_factory=list)
    """Failed (offset, size) ranges to retry."""

    @property
    def is_all_asked(self) -> bool:
        return not self.retry_ranges and self.asked_bytes == self.size_bytes

    def take(self, bytes_max: int) -> tuple[int, int]:
        """Return the next range to request, retries first."""
        if self.retry_ranges:
            offset_bytes, left_bytes = self.retry_ranges.pop(0)
            size_bytes = min(left_bytes, bytes_max)
            if size_bytes < left_bytes:
                self.retry_ranges.insert(0, (offset_bytes + size_bytes, left_bytes - size_bytes))
            return offset_bytes, size_bytes
        offset_bytes = self.asked_bytes
        size_bytes = min(self.size_bytes - offset_bytes, bytes_max)
        self.asked_bytes += size_bytes
        return offset_bytes, size_bytes


@dataclass(slots=True, kw_only=True)
class _Failures:
    """The recent failures of a download."""

    failures_count: int = 0
    refusals_count: int = 0
    line: str = ""
    """The last request's error."""
    not_before_seconds: float = 0.0
    end: str | None = None
    """Why the download has failed for good."""
    mismatches: Counter[Chunk] = field(default_factory=Counter)


class FetchState:
    """The state of one download.

    The driver calls `next` for a request, and reports its result: `failed`, or else `arrived`,
    `stored` and `checked` in turn. A chunk is *fresh* until it is first requested, and then
    *partial* until its hash has been verified.
    """

    def __init__(
        self,
        manifest: Manifest,
        verified: Collection[Chunk],
        *,
        settings: FetchSettings,
        rng: random.Random,
        now: float,
    ) -> None:
        """Start with the `verified` chunks already present; `rng` adds retry jitter."""
        self._manifest = manifest
        self._settings = settings
        self._rng = rng
        present = frozenset(verified)
        self._fresh: Iterator[Chunk] = (
            (entry, chunk)
            for entry, file in manifest.files()
            for chunk in range(file.chunk_count)
            if (entry, chunk) not in present
        )
        self._next_fresh = next(self._fresh, None)
        self._partial_chunks: dict[Chunk, _PartialChunk] = {}
        """Chunks started but not yet verified."""
        self._open: dict[Chunk, None] = {}
        """Started chunks with ranges left to request."""
        self._in_flight: dict[int, FetchRequest] = {}
        self._number = 0
        self._range_bytes = RANGE_BYTES_FIRST
        self._paced_until_seconds = now
        self._verified_at_seconds = now
        self._failures = _Failures()
        self._meter = TransferMeter(
            total_bytes=manifest.content_bytes,
            verified_bytes=sum(self._size_of(chunk) for chunk in present),
            now=now,
        )

    def next(self, now: float) -> FetchAction:
        """Return the next action. A returned request counts as in flight."""
        failures = self._failures
        if failures.end is not None:
            return FetchAborted(line=failures.end)
        if self._next_fresh is None and not self._partial_chunks:
            return Finished()
        stalled_at = self._verified_at_seconds + self._settings.stall_seconds
        if now >= stalled_at:
            because = f": {failures.line}" if failures.line else "; the source is too slow"
            line = f"no byte was verified for {self._settings.stall_seconds:g} s{because}"
            return self._give_up(line)
        if len(self._in_flight) >= self._settings.window_count:
            return Wait(until_seconds=stalled_at)
        soonest = max(
            failures.not_before_seconds, self._paced_until_seconds - self._settings.burst_seconds
        )
        if now < soonest:
            return Wait(until_seconds=min(soonest, stalled_at))
        pieces = tuple(self._take_pieces())
        if not pieces:
            return Wait(until_seconds=stalled_at)
        self._number += 1
        request = FetchRequest(number=self._number, pieces=pieces)
        self._in_flight[request.number] = request
        self._charge_rate_limit(request.size_bytes, now)
        return request

    def _take_pieces(self) -> Iterator[Piece]:
        left_bytes = self._request_bytes_max()
        count = 0
        while left_bytes > 0 and count < PIECES_MAX:
            chunk = self._choose(left_bytes, is_first=not count)
            if chunk is None:
                return
            partial_chunk = self._partial_chunks[chunk]
            offset_bytes, size_bytes = partial_chunk.take(left_bytes)
            if partial_chunk.is_all_asked:
                del self._open[chunk]
            yield Piece(
                entry=chunk[0], chunk=chunk[1], offset_bytes=offset_bytes, size_bytes=size_bytes
            )
            left_bytes -= size_bytes
            count += 1

    def _choose(self, left_bytes: int, *, is_first: bool) -> Chunk | None:
        """Pick the next chunk; a new chunk that does not fit waits for its own request."""
        if self._open:
            return min(self._open)
        fresh = self._next_fresh
        if fresh is None or not (is_first or self._size_of(fresh) <= left_bytes):
            return None
        self._next_fresh = next(self._fresh, None)
        self._partial_chunks[fresh] = _PartialChunk(size_bytes=self._size_of(fresh))
        self._open[fresh] = None
        return fresh

    def _request_bytes_max(self) -> int:
        rate = self._settings.rate_bytes_per_second_max
        if rate is None:
            return self._range_bytes
        burst_bytes = int(rate * self._settings.burst_seconds)
        return max(RANGE_BYTES_MIN, min(self._range_bytes, burst_bytes))

    def _charge_rate_limit(self, size_bytes: int, now: float) -> None:
        rate = self._settings.rate_bytes_per_second_max
        if rate is not None:
            self._paced_until_seconds = max(self._paced_until_seconds, now) + size_bytes / rate

    def _size_of(self, chunk: Chunk) -> int:
        file = self._manifest.file(chunk[0])
        return 0 if file is None else file.chunk_bytes(chunk[1])

    def arrived(self, took_seconds: float) -> None:
        """Record a complete response and adapt the request size to its latency."""
        self._failures.failures_count = 0
        self._failures.refusals_count = 0
        self._failures.line = ""
        if took_seconds < self._settings.quick_seconds:
            self._range_bytes = min(self._range_bytes * 2, RANGE_BYTES_MAX)
        elif took_seconds > 4 * self._settings.quick_seconds:
            self._range_bytes = max(self._range_bytes // 2, RANGE_BYTES_MIN)

    def stored(self, number: int) -> tuple[Chunk, ...]:
        """Record that a response was written; return the chunks now ready for verification."""
        complete = []
        for piece in self._in_flight.pop(number).pieces:
            chunk = (piece.entry, piece.chunk)
            partial_chunk = self._partial_chunks[chunk]
            partial_chunk.stored_bytes += piece.size_bytes
            if partial_chunk.stored_bytes == partial_chunk.size_bytes:
                complete.append(chunk)
        return tuple(complete)

    def checked(self, complete: Sequence[Chunk], wrong: Sequence[Chunk], now: float) -> None:
        """Record verification results; `wrong` lists the chunks with a hash mismatch."""
        for chunk in complete:
            partial_chunk = self._partial_chunks.pop(chunk)
            if chunk in wrong:
                self._record_mismatch(chunk)
            else:
                self._meter.add(partial_chunk.size_bytes, now)
                self._verified_at_seconds = now

    def failed(self, number: int, line: str, now: float, *, is_refused: bool = False) -> None:
        """Record a failed request and schedule its retry."""
        for piece in self._in_flight.pop(number).pieces:
            chunk = (piece.entry, piece.chunk)
            self._partial_chunks[chunk].retry_ranges.append((piece.offset_bytes, piece.size_bytes))
            self._open[chunk] = None
        self._range_bytes = max(self._range_bytes // 2, RANGE_BYTES_MIN)
        failures = self._failures
        failures.line = line
        failures.refusals_count = failures.refusals_count + 1 if is_refused else 0
        if failures.refusals_count >= self._settings.refusals_max:
            self._give_up(line)
            return
        seconds = self._settings.retry_seconds_min * 2.0 ** min(failures.failures_count, 16)
        seconds = min(seconds, self._settings.retry_seconds_max) * self._rng.uniform(0.5, 1.0)
        failures.failures_count += 1
        failures.not_before_seconds = max(failures.not_before_seconds, now + seconds)

    def _record_mismatch(self, chunk: Chunk) -> None:
        self._failures.mismatches[chunk] += 1
        self._partial_chunks[chunk] = _PartialChunk(size_bytes=self._size_of(chunk))
        self._open[chunk] = None
        if self._failures.mismatches[chunk] >= self._settings.spoils_max:
            file = self._manifest.file(chunk[0])
            path = "" if file is None else escape_name(file.path)
            times = self._settings.spoils_max
            self._give_up(
                f"{path}: chunk {chunk[1]} failed its checksum {times} times; the file has "
                "changed, or its disk is faulty"
            )

    def _give_up(self, line: str) -> FetchAborted:
        self._failures.end = self._failures.end or line
        return FetchAborted(line=self._failures.end)

    def progress(self, now: float) -> TransferProgress:
        """Return the current progress."""
        return self._meter.progress(now)
