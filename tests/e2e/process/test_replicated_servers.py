"""While real agents move a replicable model server, one of its copies always answers."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.cluster.netns import missing
from tests.support.harness.jobs.serving_pairs import ServingPair
from tests.support.harness.slow_cases import slow_cases

pytestmark = [pytest.mark.process, pytest.mark.skipif(bool(missing()), reason=missing() or "-")]

DONOR = [("submitted", "after"), ("handed", "before"), ("handed", "after"), ("released", "after"),
         ("stop", "before"), ("stop", "after"), ("ended", "before")]  # fmt: skip
RECIPIENT = [("submitted", "before"), ("submitted", "after"), ("starting", "after")]
UNCERTAIN_KILL_POINTS = [("handed", "after"), ("starting", "after")]
"""The two most delicate moments at which the test kills an agent that is moving a model server.

One is just after it has recorded sending the new copy to a peer. The other is just after it has
recorded starting that copy.
"""


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[ServingPair]:
    with ExitStack() as stack:
        yield ServingPair(tmp_path, stack)


@pytest.mark.slow
def test_replicable_server_keeps_serving_until_its_replacement_is_ready(
    pair: ServingPair,
) -> None:
    first = pair.begin()

    pair.migrate(first, "n1", "n2")
    wait_until(lambda: len(pair.live()) == 1 and pair.answering() == ["n2"], seconds=40, why="n2")

    wait_until(
        lambda: (
            [(one["job"], one["stage"], one["to_name"]) for one in pair.replacements("n1")]
            == [(first, "replaced", "n2")]
        ),
        seconds=30,
        why="it is told",
    )
    (old,) = [one for one in pair.jobs("n1") if one["id"] == first]
    assert (old["state"], old["is_resumable"], old["awaits_resume"]) == ("stopped", False, False)
    assert old["reason"].startswith("replaced by job ")
    assert " on n2" in old["reason"]
    assert any(len(who) == 2 for who in pair.rounds())
    pair.check()


@pytest.mark.slow
def test_original_server_stays_if_its_replacement_fails(pair: ServingPair) -> None:
    first = pair.begin()
    pair.broken.touch()

    pair.migrate(first, "n1", "n2")
    pair.wait_for_stage("given up")

    assert pair.live() == [("n1", first)]
    assert pair.answering() == ["n1"]
    pair.check()


@pytest.mark.slow
@pytest.mark.parametrize(
    "records", [UNCERTAIN_KILL_POINTS, *slow_cases([(*DONOR, *RECIPIENT)])], ids=("some", "all")
)
def test_killing_either_agent_at_any_record_leaves_a_server_that_answers(
    pair: ServingPair, records: Sequence[tuple[str, str]]
) -> None:
    pair.begin()

    for kind, when in records:
        ((donor, job),) = pair.live()
        recipient = "n2" if donor == "n1" else "n1"
        victim = pair.machines[donor if (kind, when) in DONOR else recipient]
        fault = pair.arm(victim.name, kind, when)
        pair.migrate_until_death(job, donor, recipient, victim)
        assert not fault.exists()
        victim.kill()
        victim.start()
        wait_until(
            pair.is_settled,
            seconds=60,
            why=f"one copy after {kind} {when}: {pair.live()}",
        )
        pair.check()
