"""A peer's answer is read from its structured fields, and not from a message's wording."""

from cluster.base.codec import encode_document
from esnode.jobs.cluster.evacuation.drain_plan import DRAIN_PLAN


def test_a_peers_drain_step_says_whether_it_is_external():
    rows = ("", "card 0", "", "in use", True), ("", "GPU job", "", "in use", False)

    reply = DRAIN_PLAN.reply.decode(encode_document((1, rows)))

    assert [step.is_external for step in reply.steps] == [True, False]
