"""To save CPU time, the agent keeps sysfs files open between reads.

Their number must stay bounded.
"""

import os
import resource
from collections.abc import Iterator
from pathlib import Path

import pytest

from esnode.drivers.descriptor_cache import DescriptorCache
from esnode.drivers.files import Unreadable


def open_files() -> int:
    return len(os.listdir("/proc/self/fd"))


def test_a_value_is_reread_without_reopening_its_file(tmp_path: Path) -> None:
    path = tmp_path / "value"
    path.write_text("1\n")
    read = DescriptorCache()
    assert read(str(path)) == "1\n"
    before = open_files()

    path.write_text("22\n")

    assert read(str(path)) == "22\n"
    assert open_files() == before


@pytest.fixture
def few_descriptors() -> Iterator[int]:
    """Limit the process to 400 file descriptors, and yield the 100 that readers may keep open."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (400, before[1]))
    yield 100
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


def test_kept_files_use_a_bounded_share_of_descriptors(
    tmp_path: Path, few_descriptors: int
) -> None:
    readers = [DescriptorCache() for _ in range(5)]
    before = open_files()

    for number in range(80):
        path = tmp_path / str(number)
        path.write_text(str(number))
        assert [read(str(path)) for read in readers] == [str(number)] * 5

    assert few_descriptors / 2 < open_files() - before <= few_descriptors


def test_files_unused_in_a_round_are_closed(tmp_path: Path) -> None:
    read = DescriptorCache()
    (tmp_path / "stays").write_text("1")
    read(str(tmp_path / "stays"))
    before = open_files()

    for number in range(20):
        read.begin_round()
        passing = tmp_path / str(number)
        passing.write_text("2")
        assert [read(str(tmp_path / "stays")), read(str(passing))] == ["1", "2"]
        passing.unlink()

    assert open_files() <= before + 2


def test_files_are_closed_with_their_reader(tmp_path: Path) -> None:
    (tmp_path / "value").write_text("1")
    before = open_files()
    read = DescriptorCache()
    read(str(tmp_path / "value"))

    del read

    assert open_files() == before


def test_unreadable_file_gives_a_reason(tmp_path: Path) -> None:
    read = DescriptorCache()

    for path in (str(tmp_path / "none"), str(tmp_path), "a\0b"):
        found = read(path)
        assert isinstance(found, Unreadable)
        assert found.reason
