"""A job keeps its hook and its supervisor when an agent of another release takes it over."""

import json
import sys

import pytest

from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until
from tests.support.harness.jobs.wrapped_training import NEXT, TRAINING

pytestmark = [pytest.mark.process, pytest.mark.slow]

SCRIPT = f"""
trap 'echo $? >>codes' EXIT
{sys.executable} train.py $1 >>log
{{ {NEXT}; }} >>log
"""
STYLES = {"hook": ["--instrument"], "signal": [], "terminate": []}


@pytest.mark.parametrize("direction", ["upgrade", "rollback"])
def test_script_runs_no_further_command_when_the_other_release_stops_it(
    tmp_path, release, direction
):
    first, second = (release.environment, {})[:: 1 if direction == "upgrade" else -1]

    def run(agent, environment, *words):
        state = f"--state-dir={agent.state_dir}"
        done = run_esnode(tmp_path, state, "job", *words, timeout_seconds=120, **environment)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def log(style):
        return (tmp_path / style / "log").read_text().split()

    with running_agent(tmp_path, **first) as agent:
        for style, options in STYLES.items():
            folder = tmp_path / style
            folder.mkdir()
            for name, text in {"train.py": TRAINING, "run.sh": SCRIPT, "log": ""}.items():
                (folder / name).write_text(text)
            place = (f"--name={style}", f"--workdir={folder}", f"--checkpoint={folder}/out")
            run(agent, first, "submit", *place, *options, "--", "bash", "run.sh", style)
        wait_until(lambda: all(map(log, STYLES)), seconds=120, why="the trainings")
        agent.end()

    with running_agent(tmp_path, **second) as agent:

        def has_stopped(style):
            return json.loads(run(agent, second, "show", "--json", style))["state"] == "stopped"

        for style in STYLES:
            run(agent, second, "stop", style)
        wait_until(lambda: all(map(has_stopped, STYLES)), seconds=120, why="the stops")

    for style in STYLES:
        assert log(style) == ["training", "saving", "saved"], style
        assert (tmp_path / style / "codes").read_text() == "143\n", style
        assert (tmp_path / style / "out/last.pt").exists(), style
