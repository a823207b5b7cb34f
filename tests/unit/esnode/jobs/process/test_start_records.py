"""The agent reads the lists that a job's start has recorded."""

import json
import os

import pytest

from esnode.jobs.process.start_records import read_start_record


def test_a_name_that_is_not_utf8_hides_no_other_name(tmp_path):
    record = tmp_path / "record.json"
    record.write_text(json.dumps(["/p/größe.py", os.fsdecode(b"/p/caf\xe9.txt")]))

    assert read_start_record(record) == ["/p/größe.py", r"/p/caf\udce9.txt"]


@pytest.mark.parametrize("content", [b"", b'["a"', b'"a"', b"[1]", b"\xff", b"[" * 60_000], ids=len)
def test_a_damaged_record_is_unknown(tmp_path, content):
    record = tmp_path / "record.json"
    record.write_bytes(content)

    assert read_start_record(record) is None
