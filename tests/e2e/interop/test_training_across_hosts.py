"""Two hosts, each with its own loopback, train together under `esnode instrument`."""

import contextlib
import os
import signal
import sys
import tempfile

import pytest

from esnode.jobs.hook.esnode_hook.formats import STATE_FOLDER
from esnode.jobs.hook.installation import install
from tests.support.harness.cluster import netns
from tests.support.harness.training.hooked_jobs import Attempt
from tests.support.harness.training.training_programs import (
    HOST_RANK,
    LOOP_HOOK,
    TRAINER,
    training_environment,
)

pytestmark = [pytest.mark.peers, pytest.mark.slow]
ALL_STEPS = list(range(1, 33))


class Hosts:
    def __init__(self, folder, stack):
        network = netns.Network(stack)
        self.places = [network.place(), network.place()]
        self.folder = folder
        self.variables = training_environment().variables | {
            "GLOO_SOCKET_IFNAME": "e0",
            "HOME": str(folder),
            "TMPDIR": stack.enter_context(tempfile.TemporaryDirectory()),
        }
        self._stack = stack
        self._starts = 0
        install(folder / "hook")

    def start(self, script, *pauses, hooked=(0, 1)):
        self._starts += 1
        python = training_environment().program("python")
        hook = [
            sys.executable,
            "-S",
            str(self.folder / "hook"),
            "--checkpoint=out",
            "--job-id=a",
            "--",
        ]
        command = [python, str(HOST_RANK), self.places[0].address, str(script)]
        command += ["--step-seconds=0", "--steps=32", "--rows=256", "--workers=0"]
        ranks = []
        for rank, place in enumerate(self.places):
            attempt = Attempt(self.folder / f"start-{self._starts}-{rank}", pauses)
            self._stack.callback(attempt.kill)
            variables = self.variables | {"HOST_RANK": str(rank), "START": str(self._starts)}
            variables["PATH"] += ":/usr/sbin"
            attempt.spawn(
                [*place.within, *hook * (rank in hooked), *command], self.folder, variables
            )
            ranks.append(attempt)
        return ranks


@pytest.fixture
def hosts(tmp_path):
    if reason := netns.missing():
        pytest.skip(reason)
    with contextlib.ExitStack() as stack:
        yield Hosts(tmp_path, stack)


def test_signal_on_one_host_saves_on_both_although_names_are_cached(hosts):
    hosts.variables["NAME_CACHE"] = "1"
    first, other = hosts.start(TRAINER, "step 5")
    first.wait_for("step 5")

    os.kill(other.pid, signal.SIGTERM)
    other.wait_for("saving at the next step")
    first.release("step 5")

    for attempt in (first, other):
        attempt.finish(143)
    resumed = [attempt.finish() for attempt in hosts.start(TRAINER)]
    assert first.steps + resumed[0].steps == ALL_STEPS
    assert "esnode: warning" not in "".join(attempt.output for attempt in resumed)
    assert not any(hosts.folder.rglob(f"*{STATE_FOLDER}"))


@pytest.mark.parametrize(("script", "hooked_rank"), [(LOOP_HOOK, 0), (TRAINER, 1)])
def test_job_trains_if_only_one_host_runs_the_hook(hosts, script, hooked_rank):
    ranks = [attempt.finish() for attempt in hosts.start(script, hooked=[hooked_rank])]

    assert ranks[0].steps == ALL_STEPS
    # A plain loop needs the other rank only for a save.
    has_given_up = "stands aside: it is not active on all 2 ranks" in ranks[hooked_rank].output
    assert has_given_up == (script == TRAINER)
