"""Tests the request order, retries and timeouts of a checkpoint download."""

import random
from collections.abc import Collection

import pytest

from esnode.jobs.migration.checkpoints.fetch_state import (
    RANGE_BYTES_FIRST,
    RANGE_BYTES_MIN,
    Chunk,
    FetchAborted,
    FetchRequest,
    FetchSettings,
    FetchState,
    Finished,
    Wait,
)
from esnode.jobs.migration.checkpoints.manifest import CHUNK_BYTES, FileEntry, Manifest, chunks_of
from esnode.jobs.migration.checkpoints.requests import RANGE_BYTES_MAX

KIB = 1024


def fetching(
    *sizes_bytes: int, verified: Collection[Chunk] = (), settings: FetchSettings | None = None
) -> FetchState:
    entries = tuple(
        FileEntry(
            path=f"f{number}",
            mode=0o600,
            size_bytes=size,
            hashes=bytes(32 * chunks_of(size)),
        )
        for number, size in enumerate(sizes_bytes)
    )
    return FetchState(
        Manifest(entries=entries),
        verified,
        settings=settings or FetchSettings(),
        rng=random.Random(1),
        now=100.0,
    )


def ask(of: FetchState, now: float = 100.0) -> FetchRequest:
    step = of.next(now)
    assert isinstance(step, FetchRequest), step
    return step


def store(
    of: FetchState, question: FetchRequest, now: float, *, wrong: Collection[Chunk] = ()
) -> None:
    complete = of.stored(question.number)
    of.checked(complete, [chunk for chunk in complete if chunk in wrong], now)


def ranges(of: FetchRequest) -> list[tuple[int, int, int, int]]:
    return [(piece.entry, piece.chunk, piece.offset_bytes, piece.size_bytes) for piece in of.pieces]


def test_empty_checkpoint_finishes_immediately() -> None:
    assert fetching(0, 0).next(100.0) == Finished()
    assert fetching().next(100.0) == Finished()


def test_present_chunks_are_not_requested() -> None:
    state = fetching(10, CHUNK_BYTES + 10, verified=[(0, 0), (1, 0)])

    assert ranges(ask(state)) == [(1, 1, 0, 10)]
    assert state.progress(100.0).verified_bytes == CHUNK_BYTES + 10


def test_small_files_are_batched_and_large_files_requested_alone() -> None:
    state = fetching(10, 20, 2 * RANGE_BYTES_FIRST)

    assert ranges(ask(state)) == [(0, 0, 0, 10), (1, 0, 0, 20)]
    assert ranges(ask(state)) == [(2, 0, 0, RANGE_BYTES_FIRST)]


def test_partial_chunk_resumes_at_its_offset() -> None:
    state = fetching(CHUNK_BYTES)

    first = ask(state)
    second = ask(state)
    store(state, first, 100.0)

    assert ranges(second) == [(0, 0, RANGE_BYTES_FIRST, RANGE_BYTES_FIRST)]
    assert ranges(ask(state)) == [(0, 0, 2 * RANGE_BYTES_FIRST, RANGE_BYTES_FIRST)]


def test_chunk_completes_with_pieces_in_any_order() -> None:
    state = fetching(3 * RANGE_BYTES_FIRST, settings=FetchSettings(window_count=3))
    first = ask(state)
    second = ask(state)
    third = ask(state)

    state.failed(first.number, "gone", 100.0)
    assert state.stored(third.number) == state.stored(second.number) == ()
    left = [ask(state, 101.0), ask(state, 101.0)]

    assert [ranges(question) for question in left] == [
        [(0, 0, 0, RANGE_BYTES_FIRST // 2)],
        [(0, 0, RANGE_BYTES_FIRST // 2, RANGE_BYTES_FIRST // 2)],
    ]
    assert state.stored(left[1].number) == ()
    assert state.stored(left[0].number) == ((0, 0),)
    assert isinstance(state.next(101.0), Wait)
    state.checked([(0, 0)], [], 101.0)
    assert state.next(101.0) == Finished()


def test_concurrent_requests_are_bounded() -> None:
    state = fetching(*[CHUNK_BYTES] * 5)
    ask(state)
    ask(state)

    assert state.next(100.0) == Wait(until_seconds=160.0)


def test_request_size_adapts_to_response_time() -> None:
    state = fetching(*[CHUNK_BYTES] * 50)
    sizes = []

    for took_seconds in (0.1, 0.1, 0.5, 5.0, 5.0):
        question = ask(state)
        sizes.append(question.size_bytes)
        state.arrived(took_seconds)
        store(state, question, 100.0)

    mib = 1024 * KIB
    assert sizes == [mib, 2 * mib, 4 * mib, 4 * mib, 2 * mib]
    assert max(sizes) == RANGE_BYTES_MAX


def test_retry_backoff_doubles_to_a_limit_and_resets_on_success() -> None:
    state = fetching(CHUNK_BYTES, settings=FetchSettings(stall_seconds=1000.0))
    now = 100.0
    waits = []

    for _ in range(8):
        question = ask(state, now)
        state.failed(question.number, "gone", now)
        step = state.next(now)
        assert isinstance(step, Wait)
        waits.append(step.until_seconds - now)
        now = step.until_seconds
    again = ask(state, now)
    state.arrived(0.1)
    store(state, again, now)
    last = ask(state, now)
    state.failed(last.number, "gone", now)
    step = state.next(now)

    assert again.size_bytes == RANGE_BYTES_MIN
    assert all(0.125 * 2**n <= wait <= 0.25 * 2**n for n, wait in enumerate(waits[:6]))
    assert all(5.0 <= wait <= 10.0 for wait in waits[6:])
    assert isinstance(step, Wait)
    assert step.until_seconds - now <= 0.25


def test_failed_piece_is_retried_from_its_offset() -> None:
    state = fetching(CHUNK_BYTES)
    first = ask(state)
    state.arrived(0.5)
    store(state, first, 100.0)
    second = ask(state)
    state.failed(second.number, "gone", 100.0)

    third = ask(state, 101.0)

    assert ranges(third) == [(0, 0, RANGE_BYTES_FIRST, RANGE_BYTES_FIRST // 2)]


def test_fetch_aborts_after_a_minute_without_verified_bytes() -> None:
    state = fetching(CHUNK_BYTES)
    now = 100.0

    while now < 159.0:
        question = ask(state, now)
        state.arrived(3.0)
        store(state, question, now)
        now += 3.0

    assert state.next(160.0) == FetchAborted(
        line="no byte was verified for 60 s; the source is too slow"
    )
    assert isinstance(state.next(161.0), FetchAborted)


def test_verified_chunk_resets_the_stall_timeout() -> None:
    state = fetching(10, CHUNK_BYTES, settings=FetchSettings(window_count=1))
    question = ask(state)
    store(state, question, 150.0)

    assert isinstance(state.next(205.0), FetchRequest)
    assert isinstance(state.next(210.0), FetchAborted)


def test_consecutive_refusals_abort_with_the_peers_message() -> None:
    state = fetching(10)
    now = 100.0

    for _ in range(5):
        question = ask(state, now)
        state.failed(question.number, "there: not for you", now, is_refused=True)
        step = state.next(now)
        now = step.until_seconds if isinstance(step, Wait) else now

    assert state.next(now) == FetchAborted(line="there: not for you")


def test_bad_chunk_is_refetched_and_aborts_after_three_tries() -> None:
    state = fetching(10)

    for _ in range(3):
        question = ask(state)
        assert ranges(question) == [(0, 0, 0, 10)]
        store(state, question, 100.0, wrong=[(0, 0)])

    step = state.next(100.0)
    assert isinstance(step, FetchAborted)
    assert step.line.startswith("f0: chunk 0 failed its checksum 3 times")
    assert state.progress(100.0).verified_bytes == 0


@pytest.mark.parametrize("mib_per_second", [1, 8, 100])
def test_rate_limit_is_exceeded_by_at_most_one_burst(mib_per_second: int) -> None:
    rate = mib_per_second * 1024 * KIB
    settings = FetchSettings(rate_bytes_per_second_max=rate)
    state = fetching(*[CHUNK_BYTES] * 100, settings=settings)
    now = 100.0
    asked_bytes = 0

    while now < 110.0:
        step = state.next(now)
        if isinstance(step, Wait):
            now = step.until_seconds
            continue
        assert isinstance(step, FetchRequest)
        asked_bytes += step.size_bytes
        allowed_bytes = rate * (now - 100.0 + 0.05) + max(RANGE_BYTES_MIN, rate * 0.05)
        assert asked_bytes <= allowed_bytes + 1
        state.arrived(0.01)
        store(state, step, now)

    assert asked_bytes >= min(rate * 9.5, 100 * CHUNK_BYTES)


def test_progress_reports_the_rate_over_ten_seconds_once_known() -> None:
    state = fetching(*[10 * KIB] * 40, settings=FetchSettings(window_count=1))
    assert state.progress(100.0).rate_bytes_per_second is None
    assert state.progress(100.0).left_seconds is None

    first = ask(state)
    store(state, first, 104.0)

    seen = state.progress(105.0)
    assert (seen.verified_bytes, seen.total_bytes) == (400 * KIB, 400 * KIB)
    assert seen.rate_bytes_per_second == 80 * KIB
    assert seen.left_seconds == 0.0
    assert state.progress(130.0).rate_bytes_per_second == 0.0
    assert fetching(10).progress(130.0).left_seconds is None
