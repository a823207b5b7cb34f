"""A pipeline with a sweep of 300 shared runs, on three real agents, through faults."""

import json
import re
import shlex
import signal
from contextlib import ExitStack

import pytest

from tests.support.builders.projects import write_files
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.jobs.submitting_user import HERE, User

pytestmark = [pytest.mark.process, pytest.mark.slow]

RUN_COUNT = 300
AT_MOST = 12
WRONG_RUN = 20
# A run ends only once the test has allowed its number, so every fault meets running jobs.
RUN = """\
test -e prepared || exit 3
test "$2" = right || exit 1
echo "+ $1" >> events
until read allowed < allowed && test "$1" -le "$allowed"; do sleep 0.5; done
echo "- $1" >> events
"""


@pytest.fixture
def rack(tmp_path_factory):
    with ExitStack() as stack:
        made = MovingRack(tmp_path_factory.mktemp("rack"), stack)
        made.form()
        yield made


class Sweep:
    """Lets the runs end, and reads what they have written."""

    def __init__(self, user, folder):
        self._user, self._folder = user, folder

    def events(self):
        return [line.split() for line in (self._folder / "events").read_text().splitlines()]

    def numbers(self, sign):
        return sorted(int(number) for event, number in self.events() if event == sign)

    def allow(self, number):
        (self._folder / "allowed").write_text(f"{number}\n")

    def advance_to(self, number):
        """Let the runs up to this one end, and wait until later runs have all the places."""
        self.allow(number)
        ended_count = number - 1  # without the wrong run
        self.wait(lambda: len(self.numbers("+")) >= min(ended_count + AT_MOST, RUN_COUNT - 1))
        self.wait(lambda: len(self.numbers("-")) >= ended_count)

    def wait(self, condition):
        try:
            wait_until(condition, seconds=240, why="the sweep goes on")
        except AssertionError as error:
            error.add_note(self._user.job("list").stdout[:4000])
            raise


def submit(user, name, *words):
    return user.job("submit", f"--name={name}", "--parsable", *words).stdout.split()


def test_a_pipeline_succeeds_through_restarts_a_drain_a_time_limit_and_an_update(rack, tmp_path):
    numbers = range(1, RUN_COUNT + 1)
    lines = (f"sh run.sh {n} {'wrong' if n == WRONG_RUN else 'right'}\n" for n in numbers)
    write_files(tmp_path, {"run.sh": RUN, "runs.txt": "".join(lines), "events": ""})
    user = User(rack, tmp_path)
    sweep = Sweep(user, tmp_path)
    sweep.allow(0)
    submit(user, "warm-up", "--time=3s", "--", "sleep", "600")
    submit(user, "prepare", "--after-any=warm-up", "--", "touch", "prepared")
    shared = "--gpus=1", "--shared", "--gpu-memory=24GiB", f"--at-most={AT_MOST}"
    runs = submit(user, "run", "--after=prepare", *shared, "--each=runs.txt")
    (summary,) = submit(user, "summary", "--after=run-*", "--", "cp", "events", "summary")

    sweep.advance_to(40)
    for turn, name in enumerate(rack.names, 1):
        rack.agents[name].end(signal.SIGKILL if turn == 2 else signal.SIGTERM)
        sweep.allow(40 + 40 * turn)  # some runs end while their agent is down
        rack.start(name)
        sweep.advance_to(40 + 40 * turn)
    rack.run("cluster", "drain", HERE, "--wait=0s")  # the node that has the waiting runs
    sweep.advance_to(220)
    rack.run("cluster", "undrain", HERE)
    sweep.advance_to(RUN_COUNT)
    corrected = "sh", "run.sh", str(WRONG_RUN), "right"
    printed = user.job("update", f"run-{WRONG_RUN}", "--", *corrected).stdout
    resume = shlex.split(re.search("To continue: esnode job (.*)", printed)[1])
    user.job(*resume)
    user.job("wait", summary)

    assert resume == ["resume", "--restart", runs[WRONG_RUN - 1], summary]
    assert (tmp_path / "summary").read_text() == (tmp_path / "events").read_text()
    assert sweep.numbers("+") == sweep.numbers("-") == list(numbers)
    signs = [sign for sign, _ in sweep.events()]
    assert max(2 * signs[:end].count("+") - end for end in range(len(signs))) == AT_MOST
    records = [
        job for agent in rack.agents.values() for job in agent.get("/v1/jobs").json()["jobs"]
    ]
    succeeded = [job["id"] for job in records if job["state"] == "succeeded"]
    assert set(runs) < set(succeeded)
    assert "time limit" in json.loads(user.job("show", "--json", "warm-up").stdout)["reason"]
