"""esnode calls a job able to resume from a checkpoint only if it has seen evidence of that."""

import pytest

from esnode.jobs.model.checkpoint_evidence import CheckpointEvidence, TrainingProgress
from esnode.jobs.model.resume_verdict import resume_verdict
from esnode.jobs.model.spec_parser import spec_of

SAVED = CheckpointEvidence(has_saved_on_request=True, saved_step=5)


@pytest.mark.parametrize(
    ("checkpoint", "evidence", "training", "saves_on_request", "outcome"),
    [
        ({"class": "none"}, None, None, None, "starts_over"),
        ({}, None, TrainingProgress(verdict="exact"), True, "exact"),
        ({}, SAVED, TrainingProgress(verdict="starts_over"), True, "starts_over"),
        ({}, SAVED, TrainingProgress(is_plain_loop=True), True, "starts_over"),
        ({}, SAVED, TrainingProgress(is_plain_loop=True, resumed_step=5), True, None),
        ({}, None, TrainingProgress(problem="too old"), False, "starts_over"),
        ({}, None, None, True, None),
        ({"resume_args": "--resume"}, None, None, False, "approximate"),
    ],
)
def test_verdict(checkpoint, evidence, training, saves_on_request, outcome):
    spec = spec_of(
        {"name": "a", "command": ["train"], "checkpoint": {"class": "app", **checkpoint}}
    )

    verdict = resume_verdict(spec, evidence, training, saves_on_request=saves_on_request)

    assert verdict.outcome == outcome
