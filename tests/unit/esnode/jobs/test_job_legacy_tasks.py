"""Tasks of esnode-core, the predecessor, run as jobs: any task ID maps to a valid
job name and ID.
"""

import pytest

from esnode.agent.api.routes.jobs import job_id_of_key
from esnode.jobs.legacy_tasks import job_spec_of, read_task
from esnode.jobs.model.ids import is_job_id


@pytest.mark.parametrize(
    ("task", "name"),
    [
        ("Night run/42", "night-run-42"),
        ("__", "task"),
        pytest.param(f"{'a' * 62}-b", "a" * 62, id="cut at a hyphen"),
    ],
)
def test_any_task_id_maps_to_a_valid_job_name(task: str, name: str) -> None:
    body = {"id": task, "est_flops": 1.0, "command": ["true"]}

    spec = job_spec_of(body, read_task(body))

    assert spec is not None
    assert spec.name == name


def test_task_ids_map_to_distinct_valid_job_ids() -> None:
    ids = {job_id_of_key(f"task 0 {task}") for task in ("", "a", "\ud800", "\ud801")}

    assert len(ids) == 4
    assert all(map(is_job_id, ids))
