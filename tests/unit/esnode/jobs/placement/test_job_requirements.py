"""Tests a job's time limit and cancellation, and requests for hardware that a node
does not have.
"""

import json
import random
from pathlib import Path

import pytest

from cluster.base.structs import replace
from esnode.cli.jobs.submit.options import apply_options
from esnode.jobs.cluster.queries.listing_wire import describe_listed, listed
from esnode.jobs.document import JobView, summarize
from esnode.jobs.migration.job_wire import decode_job, encode_job
from esnode.jobs.model.program import NO_PROGRAM
from esnode.jobs.model.records import Result, Resumed, StopPurpose
from esnode.jobs.model.spec_parser import SpecRefused, document_of, read_spec, spec_of
from esnode.jobs.model.state import JobTable
from esnode.jobs.model.stored_spec import encode_stored_spec
from esnode.jobs.placement.requirements import missing_files, missing_hardware
from esnode.views.text.jobs.table import job_state
from tests.support.builders import job_records as records
from tests.support.builders.calls import decode_job_list, encode_job_list
from tests.support.builders.job_records import JOB, NOW, SPEC
from tests.support.builders.placing_places import gpus, machine

LIMITED = replace(SPEC, time_limit_seconds=5400.0)


def spec_with(text):
    return read_spec(f"name: a\ncommand: [x]\n{text}\n")


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("90m", 5400), ("1h30m", 5400), ("1:30:00", 5400), ("01:30:00", 5400), ("2-12", 216_000),
     ("1-0:30", 88_200), ("1-00:00:01", 86_401), ("UNLIMITED", 0), ("0", 0)],
)  # fmt: skip
def test_time_limit_accepts_slurm_spellings(text, seconds):
    assert spec_with(f"time_limit: {text}").time_limit_seconds == seconds


@pytest.mark.parametrize(
    ("text", "error"),
    [("time_limit: 30", "write 30m"), ("time_limit: 1:30", "is ambiguous"),
     ("time_limit: -1h", "time_limit"), ("time_limit: [1h]", "time_limit"),
     ("time_limit: 9999d", "ten years"), ("time: 1h", "use `time_limit"),
     ("nodes: 2", "Slurm or Kubernetes"), ("array: 1-9", "--each"),
     ("dependency: a", "after:"), ("nodes: [n1]", "placement")],
)  # fmt: skip
def test_ambiguous_or_unsupported_field_is_refused(text, error):
    with pytest.raises(SpecRefused, match=error):
        spec_with(text)


def test_any_time_limit_is_refused_or_survives_the_journal():
    rng = random.Random(1)
    for _ in range(2000):
        text = "".join(rng.choices("0123456789:-.hmd", k=rng.randint(1, 7)))
        try:
            spec = spec_of(document_of(SPEC) | {"time_limit": text})
        except SpecRefused:
            continue
        table = JobTable([records.submitted(spec=spec)])
        assert JobTable(table.snapshot_records(NOW)).get(JOB).spec == spec, text


def test_time_limit_is_a_field_on_the_wire_and_in_the_journal():
    job = JobTable([records.submitted(spec=LIMITED)]).get(JOB)

    assert json.loads(encode_job(job, NOW))["spec"]["time_limit"] == "5400s"
    assert json.loads(encode_stored_spec(LIMITED))["time_limit"] == "5400s"


def test_run_time_adds_up_across_nodes_and_resets_on_resume():
    first = [records.submitted(spec=LIMITED), records.starting(), records.stopped(at=NOW + 100)]
    history = decode_job(encode_job(JobTable(first).get(JOB), NOW)).history
    table = JobTable([records.submitted(history=history), records.starting(at=NOW + 500)])

    assert table.get(JOB).run_seconds(NOW + 520) == 120
    table.apply(records.ended(result=Result.STOPPED))
    resumed = table.apply(Resumed(job=JOB, epoch=1, at_unix_seconds=NOW, reason=""))
    assert resumed.run_seconds(NOW + 900) == 0


@pytest.mark.parametrize(
    ("before", "is_final", "state"),
    [
        ((), True, "cancelled"),
        ((), False, "stopped"),
        ((records.starting(), records.stop_asked()), False, "cancelled"),
        ((records.starting(), records.stop_asked(purpose=StopPurpose.END)), False, "stopped"),
        ((records.starting(),), True, "stopped"),  # fenced
    ],
)
def test_cancelled_job_is_not_shown_as_stopped(before, is_final, state):
    ended = records.ended(result=Result.STOPPED, is_final=is_final)
    view = JobView(job=JobTable([records.submitted(), *before, ended]).get(JOB))
    (row,), _ = decode_job_list(encode_job_list([listed(view)], 0))

    assert job_state(summarize(view)) == job_state(describe_listed(row)) == state


def test_submit_options_set_the_job_fields():
    document = {"name": "a", "command": ["true"]}
    unset = dict.fromkeys(("name", "gpus", "priority", "preemptible"))
    apply_options(document, unset | {"time_limit": "2-12", "memory": "4G", "node": ("a,b", "c")})
    spec = spec_of(document)

    assert (spec.time_limit_seconds, spec.memory_bytes) == (216_000, 4 * 1024**3)
    assert spec.nodes == ("a", "b", "c")


@pytest.mark.parametrize(
    ("needs", "reason"),
    [
        ({"gpu_count": 2}, ""),
        ({"gpu_count": 4}, "needs 4 GPUs on one node, but the node has 2"),
        ({"gpu_count": 1, "gpu_models": ("b200",)}, "needs 1 GPU of model b200, but the node has"),
        ({"gpu_count": 1, "gpu_memory_bytes": 2**40}, "needs 1 GPU with 1024 GiB"),
        ({"memory_bytes": 2**50}, "of memory"),
    ],
)
def test_missing_hardware_ignores_current_use(needs, reason):
    busy = machine("n1", gpus(2, holders=("other",), is_taking_work=False))
    found = missing_hardware(replace(SPEC, **needs), busy)

    assert reason in found
    assert bool(found) == bool(reason)


@pytest.mark.parametrize(
    ("program", "reason"),
    [("sh", ""), ("./restored", ""), ("no-such-program", NO_PROGRAM), ("/no/such", NO_PROGRAM)],
)
def test_missing_program_is_reported_only_when_certain(program, reason):
    assert missing_files(replace(SPEC, command=(program,)), ()) == reason


def test_program_on_the_job_path_is_found(tmp_path: Path):
    (tmp_path / "tool").touch()
    spec = replace(SPEC, command=("tool",), environment=(("PATH", str(tmp_path)),))

    assert missing_files(spec, ()) == ""


def test_refusal_on_a_node_with_mixed_gpus_counts_those_that_suit():
    large, small = gpus(2)
    small = replace(small, memory_total_bytes=24 * 1024**3)
    spec = spec_with("devices: {gpu: 2, gpu_memory: 40GiB}")

    mixed = missing_hardware(spec, machine(gpus=(large, small)))
    uniform = missing_hardware(spec, machine(gpus=(small, small)))

    assert mixed == "needs 2 GPUs with 40 GiB, but the node has only 1 of them"
    assert uniform == "needs 2 GPUs with 40 GiB, but the node's have 24"
