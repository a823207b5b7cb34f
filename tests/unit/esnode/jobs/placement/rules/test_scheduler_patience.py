"""A job's setting `patience` lets it wait for much faster GPUs, but no longer than
the stated time.
"""

from dataclasses import replace

import pytest

from esnode.jobs.cluster.queue.node_selection import why_patient
from esnode.jobs.placement.rules.decide import Placed, Waiting, decide
from esnode.jobs.placement.rules.machine import NodeCapacity
from esnode.jobs.placement.rules.preemption import PreemptionHistory
from tests.support.builders.placing_places import gpus, machine, need, running, with_jobs

NOW = 50_000.0
SLOW = machine("n1", gpus(model="NVIDIA L40S"), name="slow")
FAST = machine("n2", gpus(model="NVIDIA B200"), name="fast")
BUSY = with_jobs(FAST, running("other", *range(8), is_preemptible=False))


def decided(*machines: NodeCapacity, waited: float = 60.0, **values: object) -> Placed | Waiting:
    one = need(patience_seconds=600.0, waiting_since_seconds=NOW - waited, load="compute")
    (made,) = decide([replace(one, **values)], machines, PreemptionHistory(), NOW)  # type: ignore[arg-type]
    assert isinstance(made, Placed | Waiting)
    return made


def test_job_waits_for_much_faster_gpus_with_a_reason():
    made = decided(SLOW, BUSY)

    assert isinstance(made, Waiting)
    (line,) = made.lines
    assert line == (
        "would run 6.2 times as fast on fast as on the free GPUs; waiting up to 9 min more for "
        "faster GPUs (placement.patience)"
    )


def test_free_fast_gpus_win_over_other_score_terms():
    cold = tuple(replace(gpu, highest_watts=100.0, lowest_watts=50.0) for gpu in SLOW.gpus)

    made = decided(replace(SLOW, gpus=cold), FAST)

    assert isinstance(made, Placed)
    assert made.node == "n2"


@pytest.mark.parametrize(
    ("machines", "values"),
    [
        pytest.param((SLOW, BUSY), {"patience_seconds": 0.0}, id="no patience"),
        pytest.param((SLOW, BUSY), {"waited": 600.0}, id="no more patience"),
        pytest.param((SLOW, BUSY), {"gpu_models": ("l40s",)}, id="it wants these"),
        pytest.param((SLOW, BUSY), {"nodes": ("slow",)}, id="it may not go there"),
        pytest.param((SLOW, replace(BUSY, is_draining=True)), {}, id="nothing comes free there"),
        pytest.param((SLOW,), {}, id="there are no others"),
        pytest.param((machine("n1", name="slow"), BUSY), {}, id="hardly faster"),
        pytest.param((machine("n1", gpus(model="X9")), BUSY), {}, id="nobody knows how slow"),
        pytest.param((SLOW, BUSY), {"gpu_count": 0}, id="it needs none"),
    ],
)
def test_job_takes_slower_gpus_when_it_should_not_wait(machines, values):
    made = decided(*machines, **values)

    assert isinstance(made, Placed)
    assert made.node == "n1"


def test_node_search_excludes_nodes_that_are_too_slow():
    one = need(patience_seconds=600.0, waiting_since_seconds=NOW - 60.0, load="compute")

    assert why_patient(one, SLOW, [FAST], NOW) == (frozenset({"n1"}), "")
    too_slow, why = why_patient(one, SLOW, [BUSY], NOW)
    assert (too_slow, "6.2 times as fast on fast" in why) == (frozenset({"n1"}), True)
    assert why_patient(one, None, [], NOW) == (frozenset(), "")
