"""A peer's answer is read from its structured fields, and not from a message's wording."""

from esnode.jobs.cluster.evacuation.drain_plan import read_step


def test_a_peers_drain_step_says_whether_it_is_external():
    assert read_step(("", "card 0", "", "in use", True)).is_external
    assert not read_step(("", "GPU job", "", "in use", False)).is_external
