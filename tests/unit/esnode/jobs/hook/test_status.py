"""A training job reports its progress in a status file, which the agent must read as untrusted
input.
"""

import json
import os

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.jobs.hook.esnode_hook.formats import job_folder_name
from esnode.jobs.hook.status import (
    STATUS_BYTES_MAX,
    TEXT_CHARACTERS_MAX,
    HookStatus,
    parse_status,
    read_status,
)

FIELDS = {
    "attempt": 2,
    "state": "exited",
    "framework": "transformers 5.0.0",
    "reason": None,
    "step": 412,
    "saved_step": 412,
    "saved_at_unix_seconds": 1_800_000_000.5,
    "resumed_step": 100,
    "answered_request": "r1",
}


def content(**changes):
    return json.dumps({"schema": "esnode.hook_status/1", **FIELDS, **changes}).encode()


@pytest.fixture
def status_file(tmp_path):
    path = tmp_path / "out" / ".esnode" / "job1" / "status.json"
    path.parent.mkdir(parents=True)
    path.write_bytes(content())
    return path


def test_status_is_read_for_its_own_job_only(tmp_path, status_file):
    assert read_status(tmp_path / "out", "job1") == HookStatus(**FIELDS)
    assert read_status(tmp_path / "out", "job2") is None
    assert read_status(tmp_path / "missing", "job1") is None


def test_checkpoint_folder_itself_may_be_a_link(tmp_path, status_file):
    (tmp_path / "link").symlink_to("out")

    assert read_status(tmp_path / "link", "job1") == HookStatus(**FIELDS)


@pytest.mark.parametrize("name", [".esnode", ".esnode/job1", ".esnode/job1/status.json"])
def test_link_below_the_checkpoint_folder_is_not_followed(tmp_path, status_file, name):
    path = tmp_path / "out" / name
    path.symlink_to(path.rename(tmp_path / "elsewhere"))

    assert read_status(tmp_path / "out", "job1") is None


@pytest.mark.parametrize("name", ["", ".esnode", ".esnode/job1", ".esnode/job1/status.json"])
def test_fifo_does_not_block(tmp_path, status_file, name):
    path = tmp_path / "out" / name
    path.rename(tmp_path / "elsewhere")
    os.mkfifo(path)

    assert read_status(tmp_path / "out", "job1") is None


def test_oversized_file_is_ignored(tmp_path, status_file):
    status_file.write_bytes(content() + b" " * STATUS_BYTES_MAX)

    assert read_status(tmp_path / "out", "job1") is None


@pytest.mark.parametrize(
    "changes",
    [
        {"schema": "esnode.hook_status/2"},
        {"state": "dancing"},
        {"state": []},
        {"step": -1},
        {"step": True},
        {"step": 1.5},
        {"saved_step": 10**30},
        {"saved_at_unix_seconds": float("nan")},
        {"saved_at_unix_seconds": 10**400},
        {"reason": 3},
    ],
)
def test_wrong_type_or_range_invalidates_the_status(changes):
    assert parse_status(content(**changes)) is None


def test_deep_nesting_is_ignored():
    assert parse_status(b"[" * STATUS_BYTES_MAX) is None


def test_text_is_printable_and_bounded():
    status = parse_status(content(reason="\x1b[2J\n\ud800" + "a" * 1000))

    assert status.reason == "?[2J??".ljust(TEXT_CHARACTERS_MAX, "a")


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
    lambda values: st.lists(values, max_size=2),
)


@given(st.dictionaries(st.sampled_from(list(FIELDS)), VALUES, max_size=2))
def test_any_fields_give_a_checked_status_or_none(changes):
    status = parse_status(content(**changes))

    if status is not None:
        for count in (status.attempt, status.step, status.saved_step, status.resumed_step):
            assert count is None or (type(count) is int and 0 <= count <= 2**53)
        for text in (status.framework, status.reason, status.answered_request):
            assert text is None or (text.isprintable() and len(text) <= TEXT_CHARACTERS_MAX)
        assert 0 <= (status.saved_at_unix_seconds or 0) <= 2**33


@given(st.binary())
def test_arbitrary_bytes_are_no_status(data):
    assert parse_status(data) is None


@given(st.text(), st.text())
def test_each_job_id_has_its_own_plain_folder_name(first, second):
    name = job_folder_name(first)

    assert name not in ("", ".", "..")
    assert "/" not in name
    assert (name == job_folder_name(second)) == (first == second)
