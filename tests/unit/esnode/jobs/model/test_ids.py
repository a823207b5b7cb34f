"""Job IDs, by which lists sort their jobs."""

import random

from esnode.jobs.model.ids import is_job_id, make_ordered_job_id


def test_the_ids_of_a_sweep_sort_in_its_order():
    rng = random.Random(0)

    ids = [make_ordered_job_id(1_800_000_000 + number * 1e-5, rng) for number in range(1000)]

    assert ids == sorted(ids)
    assert all(map(is_job_id, ids))
