"""Tests writing and reading the metrics history, despite clock jumps, size limits and damaged
files.
"""

import random
from contextlib import ExitStack, closing

import pytest

from esnode.config import Config
from esnode.insights.history import formats
from esnode.insights.history.database import FILE_NAME, connect
from esnode.insights.history.query import Query
from esnode.insights.history.recorder import Recorder
from esnode.insights.history.series import parse_selectors
from esnode.insights.history.store import MIB, SERIES_MAX, HistoryStore

NOW = 1_800_000_000


@pytest.fixture
def open_recorder(tmp_path):
    with ExitStack() as stack:
        yield lambda **keys: stack.enter_context(closing(Recorder(tmp_path, Config(**keys), None)))


def query(folder, from_ms=0, to_ms=2**62):
    return Query(folder, parse_selectors(""), from_ms, to_ms)


def read(selected):
    return {key: list(points) for key, points in selected.series()}


def record_hours(recorder, hours):
    for hour in hours:
        recorder.record(hour * 3600, NOW + hour * 3600, f"a {hour}\nonly_{hour} 1\n".encode())


def values(folder):
    return [value for _, value in read(query(folder))["a"]]


@pytest.mark.parametrize("seed", range(3))
def test_samples_read_back_exactly_through_gaps_restarts_and_clock_steps(tmp_path, seed):
    rng, expected, at = random.Random(seed), {}, NOW * 1000
    for _ in range(4):
        with closing(HistoryStore(tmp_path, 100 * MIB)) as store:
            for _ in range(15):
                at += rng.randint(-200_000, 900_000)
                tick = {f"m{i}": rng.uniform(-1e9, 1e9) for i in rng.sample(range(300), 100)}
                store.append(at, tick.items())
                for key, value in tick.items():
                    expected.setdefault(key, []).append((at, value))
    assert read(query(tmp_path)) == {key: sorted(points) for key, points in expected.items()}


def test_export_supports_each_format_with_inclusive_bounds(tmp_path, open_recorder):
    recorder = open_recorder()
    for second in range(1, 5):
        recorder.record(second, second + 0.005, b'# HELP a x\na{z="1 2",b="\\""} 0.5\n')
    key, selected = 'a{b="\\"",z="1 2"}', query(tmp_path, 2005, 3005)
    legacy, modern = (
        b"".join(formats.export(selected, is_openmetrics=flag)).decode() for flag in (False, True)
    )
    assert legacy == f"{key} 2005 0.500000\n{key} 3005 0.500000"
    assert modern == f"{key} 0.5 2.005\n{key} 0.5 3.005\n# EOF\n"


def test_a_query_is_unaffected_by_later_sealing(tmp_path, open_recorder):
    recorder = open_recorder()
    record_hours(recorder, [0, 1])
    selected, expected = query(tmp_path), read(query(tmp_path))
    record_hours(recorder, [2, 3])
    assert read(selected) == expected


def test_retention_deletes_samples_and_their_series(tmp_path, open_recorder):
    record_hours(open_recorder(local_tsdb_retention_hours=2), range(6))
    assert values(tmp_path) == [3, 4, 5]
    assert query(tmp_path).known_names == {"a", "only_3", "only_4", "only_5"}


def test_a_retention_shorter_than_a_block_takes_effect(tmp_path, open_recorder):
    recorder = open_recorder(local_tsdb_retention_hours=0.01)
    for second in range(0, 300, 5):
        recorder.record(second, NOW + second, f"a {second}\n".encode())
    assert 36 <= 295 - values(tmp_path)[0] <= 2 * 36 + 10


def test_a_brief_clock_jump_deletes_nothing(tmp_path, open_recorder):
    recorder = open_recorder()
    record_hours(recorder, [0, 1])
    recorder.record(3605, NOW + 1e8, b"a 9\n")
    record_hours(recorder, [2])
    assert values(tmp_path) == [0, 1, 2, 9]


@pytest.mark.slow
def test_the_size_limit_drops_the_oldest_data(tmp_path, open_recorder):
    recorder, rng = open_recorder(local_tsdb_max_disk_mb=1), random.Random(1)
    for second in range(500):
        noise = "".join(f"m{i} {rng.random()}\n" for i in range(400))
        recorder.record(second, NOW + second, f"a {second}\n{noise}".encode())
        assert recorder.stats().error == ""
        assert sum(file.stat().st_size for file in tmp_path.iterdir()) <= MIB
    assert values(tmp_path)[0] > 0
    assert values(tmp_path)[-40:] == list(range(460, 500))


def test_series_beyond_the_limit_are_counted(open_recorder):
    recorder = open_recorder()
    recorder.record(0, NOW, "".join(f"m{i} 1\n" for i in range(SERIES_MAX + 3)).encode())
    assert recorder.stats().dropped_count == 3


def test_a_damaged_chunk_is_a_gap(tmp_path, open_recorder):
    record_hours(open_recorder(), range(3))
    with closing(connect(tmp_path)) as db:
        db.execute("UPDATE chunk SET data = zeroblob(length(data)) WHERE block = 2")
    assert values(tmp_path) == [0, 2]


@pytest.mark.parametrize("offset", [0, 200, 8192])
def test_a_damaged_database_is_set_aside(tmp_path, open_recorder, offset):
    recorder, path = open_recorder(), tmp_path / FILE_NAME
    record_hours(recorder, range(2))
    recorder.close()
    damaged = path.read_bytes()[:offset].ljust(path.stat().st_size, b"\xff")
    path.write_bytes(damaged)
    record_hours(recorder, [2, 3])
    assert values(tmp_path) == [3]
    assert (tmp_path / "damaged.sqlite3").read_bytes() == damaged


def test_a_newer_format_is_left_alone(tmp_path, open_recorder):
    with closing(connect(tmp_path, create=True)) as db:
        db.execute("PRAGMA user_version = 2")
    before, recorder = (tmp_path / FILE_NAME).read_bytes(), open_recorder()
    record_hours(recorder, [0])
    assert "newer esnode" in recorder.stats().error
    assert (tmp_path / FILE_NAME).read_bytes() == before


def test_two_agents_never_mix_their_samples(tmp_path, open_recorder):
    first, second = open_recorder(), open_recorder()
    record_hours(first, [0])
    record_hours(second, [1])
    assert "another agent" in second.stats().error
    assert values(tmp_path) == [0]


def test_a_counter_reset_has_no_rate():
    assert list(formats.rates([(0, 5), (2000, 9), (3000, 1), (4000, 2)])) == [(2000, 2), (4000, 1)]


@pytest.mark.parametrize("has_clock_file", [True, False])
def test_start_with_the_clock_ahead_deletes_nothing(tmp_path, open_recorder, has_clock_file):
    with closing(open_recorder()) as recorder:
        record_hours(recorder, [0, 1])
    if not has_clock_file:
        (tmp_path / "clock.json").unlink()
    for start in range(2):
        with closing(open_recorder()) as recorder:
            for hour in range(3):
                recorder.record(hour * 3600, NOW + 1e8 + (3 * start + hour) * 3600, b"a 9\n")
    assert values(tmp_path) == [0, 1, *[9] * 6]


def test_samples_from_a_clock_that_was_behind_are_kept_for_the_retention(tmp_path, open_recorder):
    recorder = open_recorder(local_tsdb_retention_hours=4)
    recorder.record(-60, 1000, b"a 9\n")
    record_hours(recorder, range(3))
    assert values(tmp_path) == [9, 0, 1, 2]
    record_hours(recorder, range(3, 6))
    assert values(tmp_path) == [1, 2, 3, 4, 5]
