"""Wire formats of jobs and capacity reports."""

import contextlib
import json
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.base.errors import Malformed
from esnode.jobs.migration.job_wire import decode_job, decode_owner, encode_job, encode_owner
from esnode.jobs.migration.machine_wire import decode_machine, encode_machine
from esnode.jobs.model.ids import JobId
from esnode.jobs.model.job import Job, Owner
from esnode.jobs.model.spec_parser import spec_of
from esnode.model.job_states import Phase
from tests.support.builders.placing_places import gpu, machine

OWNER = Owner(uid=1000, gid=1000, groups=(4, 27), user="alice")
JOB = Job(
    id=JobId("0" * 26),
    epoch=3,
    phase=Phase.RUNNING,
    spec=spec_of({"name": "train", "command": ["python", "train.py"], "devices": {"gpu": 2}}),
    owner=OWNER,
    waits_since_unix_seconds=1_800_000_000.0,
    attempt=1,
    moved_unix_seconds=(1_800_000_100.0,),
)

HUGE = {"name": "x", "command": ["x"], "devices": {"gpu_memory": "9" * 400 + "TB"}}


def test_encoded_job_keeps_owner_age_and_migration_times() -> None:
    work = decode_job(encode_job(JOB, 1_800_000_500.0, saved_bytes=7))

    assert work.spec == JOB.spec
    assert work.saved_bytes == 7
    assert work.owner == OWNER
    assert work.waits_since_unix_seconds == 1_800_000_000.0
    assert work.moved_unix_seconds == (1_800_000_100.0, 1_800_000_500.0)


def test_placing_an_unstarted_job_does_not_count_as_migration() -> None:
    waiting = replace(JOB, attempt=0, moved_unix_seconds=())

    assert decode_job(encode_job(waiting, 1_800_000_500.0)).moved_unix_seconds == ()


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"format": 2}, "a later version"),
        ({"uid": -1}, "invalid user or group id"),
        ({"uid": True}, "invalid user or group id"),
        ({"user": "a\nb"}, "invalid user name"),
        ({"spec": {"command": ["x"]}}, "rejects the job spec"),
        ({"waits_since": float("inf")}, "invalid job timestamp"),
        ({"groups": None}, "malformed job"),
        ({"saved_bytes": -1}, "invalid checkpoint size"),
        ({"uid": 10**400}, "invalid user or group id"),
        ({"spec": HUGE}, "rejects the job spec"),
    ],
    ids=lambda value: str(value)[:40],
)
def test_invalid_job_gives_one_line_error(change: dict[str, object], words: str) -> None:
    document = json.loads(encode_job(JOB, 1.0)) | change

    with pytest.raises(Malformed, match=words):
        decode_job(json.dumps(document).encode())


def test_job_owner_query_round_trips() -> None:
    assert decode_owner(encode_owner(OWNER)) == Owner(uid=1000, gid=0, user="alice")
    with pytest.raises(Malformed, match="malformed job owner"):
        decode_owner(b"")


def test_node_description_round_trips_without_jobs() -> None:
    output = machine("n1", (gpu(0, foreign="python3 (pid 9)"), gpu(1, margin_celsius=None)))

    assert decode_machine(encode_machine(output)) == output


@pytest.mark.parametrize(
    "change",
    [
        {"power": {"supply_efficiency_ratio": 0}},
        {"power": {"draw_watts": 10**400}},
        {"flap_score": -1},
        {"gpus": [{"uuid": "a", "index": 0, "model": "H100", "highest_watts": 0}]},
    ],
    ids=str,
)
def test_node_description_with_out_of_range_values_is_rejected(change: dict[str, object]) -> None:
    document = json.loads(encode_machine(machine("n1", ()))) | change

    with pytest.raises(Malformed, match="out of range"):
        decode_machine(json.dumps(document).encode())


def test_extra_node_description_fields_are_ignored() -> None:
    document = json.loads(encode_machine(machine("n1", ()))) | {"lasers": 3}

    assert decode_machine(json.dumps(document).encode()) == machine("n1", ())


@given(st.binary(max_size=200) | st.from_regex(r'\{"node":("n1"|3|null)(,"gpus":\[\{?\}?\])?\}'))
def test_arbitrary_bytes_decode_or_raise_malformed(data: bytes | str) -> None:
    with contextlib.suppress(Malformed):
        decode_machine(data if isinstance(data, bytes) else data.encode())
