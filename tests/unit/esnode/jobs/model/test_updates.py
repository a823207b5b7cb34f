"""Which corrections a spec takes, and what they cost a training."""

import pytest

from cluster.base.structs import replace
from esnode.jobs.model.batches import differences, with_differences
from esnode.jobs.model.caller import update_count
from esnode.jobs.model.checkpoint_evidence import CheckpointEvidence
from esnode.jobs.model.spec_parser import SpecRefused, spec_of
from esnode.jobs.model.updates import discarded_step, updated_spec
from tests.support.builders.job_backups import stopped

FILES = {"JOB_FILES_FOR_ESNODE": "00000000:/a.py,"}
SPEC = spec_of(
    {
        "name": "a",
        "command": ["python", "a.py"],
        "devices": {"gpu": 1, "gpu_memory": "6GB"},
        "environment": {"A": "1", "B": "2", **FILES},
    }
)


def test_what_is_not_named_stays():
    changes = {"devices": {"gpu": 2}, "environment": {"B": None, "C": "3"}}

    spec = updated_spec(updated_spec(SPEC, changes), {"memory": "1GiB"})

    assert (spec.gpu_count, spec.gpu_memory_bytes, spec.memory_bytes) == (2, 6 * 10**9, 2**30)
    assert dict(spec.environment).items() > {"A": "1", "C": "3", **FILES}.items()
    assert "B" not in dict(spec.environment)
    assert update_count(spec.environment) == 2


def test_a_new_command_loses_the_files_of_the_old_one():
    assert not FILES.keys() & dict(updated_spec(SPEC, {"command": ["true"]}).environment)


@pytest.mark.parametrize(
    "changes",
    [
        {},
        [],
        {"after": ["x"]},
        {"account": "root"},
        {"command": None},
        {"devices": 3},
        {"cpus": -1},
    ],
)
def test_other_changes_are_refused(changes):
    with pytest.raises(SpecRefused):
        updated_spec(SPEC, changes)


def test_only_a_new_command_discards_the_hooks_checkpoint():
    job = stopped(SPEC, checkpoint=CheckpointEvidence(saved_step=40))

    assert discarded_step(job, updated_spec(SPEC, {"memory": "1GiB"})) is None
    assert discarded_step(job, updated_spec(SPEC, {"command": ["python", "a.py", "-b"]})) == 40
    assert discarded_step(replace(job, checkpoint=None), replace(SPEC, command=("b",))) is None


def test_a_batchs_later_spec_is_rebuilt_from_its_differences():
    first, other = {"name": "a", "cpus": 2, "memory": 1}, {"name": "b", "cpus": 2, "priority": 0}

    assert differences(first, other) == {"name": "b", "memory": None, "priority": 0}
    assert with_differences(first, differences(first, other)) == other
