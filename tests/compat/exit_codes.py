"""Generate `frozen/VERSION-exit-codes.txt`, the exit codes of a release's commands.

    python -m tests.compat.exit_codes 0.13.0

The released agents are taken through a series of states, and the released commands run in each.
The file has one `[section]` per state, and one `CODE COMMAND` per line.
"""

import json
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from tests.compat.interfaces import FROZEN, read_frozen
from tests.compat.racks import ONE, TWO, UpgradingRack
from tests.compat.release import install
from tests.support.builders.profiles import ALWAYS, policy
from tests.support.harness.agent.agents import run_esnode, wait_until
from tests.support.harness.control.policy_agents import write_profile

HEALTH_CHECKS = (
    "status", "status --json", "cluster status", "cluster status --json", "cluster alerts",
    "nodes", "racks", "gpus", "gpus --json", "jobs", "jobs --json", "power status",
    "power status --json", "power site status", "report",
)  # fmt: skip
"""The commands that are run in every state."""
OTHER_COMMANDS = {
    "no agent": (
        "config show", "config set no_such_key=1", "no-such-command", "status --no-such-option",
        "job list", "job submit -- true", "job lint valid.yaml", "job lint invalid.yaml",
        "policy lint profile.yaml", "policy lint invalid.yaml", "power gate --timeout 1s",
    ),
    "no cluster": (
        "job list", "job show missing", "job submit --wait -- true", "job submit --wait -- false",
        "job submit --gpus 99 -- true", "job submit invalid.yaml",
        "power gate --timeout 20s", "why missing",
    ),
    "budget enforced": (
        "audit verify", f"cluster drain {TWO} --dry-run", "control plan",
        "job show sleeper", "job logs sleeper", "migrate sleeper --dry-run", "why sleeper",
        "policy diff profile.yaml", "policy status", "power explain", "power gate --timeout 20s",
        "power budget set r01 10W --yes", "power budget set r01 much --yes", "power limit list",
    ),
    "failed peer": ("job list", "power gate --timeout 20s"),
    "faulty GPU on a peer": (f"gpus --node {ONE}", f"gpus --node {TWO}"),
    "faulty GPU on both nodes": ("job list", "job show sleeper"),
}  # fmt: skip
WITHOUT_THE_HOST = tuple(f"--enable-{part}=false" for part in ("cpu", "memory", "disk", "network"))
"""Flags that disable the host's collectors, so that a busy or full test machine does not make a
node look degraded.
"""
SETTLE_SECONDS = 15


class ScriptedRack(UpgradingRack):
    """Two nodes, of a release or of the working tree. Commands run on the first."""

    def __init__(self, folder, stack, release=None):
        super().__init__(folder, stack, release)
        self.names = (ONE, TWO)

    def flags_of(self, name):
        return (*super().flags_of(name), *WITHOUT_THE_HOST)

    def exit_code(self, command, **variables):
        words = (f"--state-dir={self.state_dir(ONE)}", *command.split())
        done = run_esnode(self.folder, *words, **self.environments[ONE], **variables)
        assert "Traceback" not in done.stderr, (command, done.stderr)  # a crash also exits with 1
        return done.returncode

    def states(self):
        """Bring the rack into each state of `OTHER_COMMANDS` in turn, and yield the
        state's name.
        """
        write_profile(self.folder, policy(ALWAYS, "alert"))
        (self.folder / "valid.yaml").write_text('name: sleeper\ncommand: [sleep, "3600"]\n')
        (self.folder / "invalid.yaml").write_text("no_such_field: 1\n")
        yield "no agent"

        self.start(ONE)
        yield "no cluster"

        self.agents[ONE].end()
        self.form()
        self.create_budget()
        job = json.loads(self.run("job", "submit", "--json", "valid.yaml"))["id"]
        wait_until(lambda: self.job(ONE, job)["state"] == "running", seconds=60, why="the job")
        yield "budget enforced"

        self.agents[TWO].end(signal.SIGKILL)
        self._wait_for_node(TWO, lambda node: node["state"] == "failed")
        yield "failed peer"

        self.start(TWO)
        self._wait_for_node(TWO, lambda node: node["gpus"]["healthy"] == 2)
        for name, state in ((TWO, "faulty GPU on a peer"), (ONE, "faulty GPU on both nodes")):
            self.run("simulated", "fault", "0", "xid", "79", on=name)
            self._wait_for_node(name, lambda node: node["gpus"]["healthy"] == 1)
            yield state

    def _wait_for_node(self, name, is_expected):
        def holds():
            nodes = self.agents[ONE].get("/v1/cluster").json()["nodes"]
            return any(node["name"] == name and is_expected(node) for node in nodes)

        wait_until(holds, seconds=90, why=f"the new state of {name}")


def read_exit_codes(version):
    """Return the exit codes of a release, by state and command."""
    return {
        state: {command: int(code) for code, _, command in (line.partition(" ") for line in lines)}
        for state, lines in read_frozen(f"{version}-exit-codes").items()
    }


def _generate(scratch, version):
    (scratch / "release").mkdir()
    release = install(scratch / "release", version)
    with ExitStack() as stack:
        rack = ScriptedRack(scratch, stack, release)
        for state in rack.states():
            if rack.agents:
                time.sleep(SETTLE_SECONDS)  # until transient warnings have cleared
            yield f"[{state}]"
            for command in (*HEALTH_CHECKS, *OTHER_COMMANDS[state]):
                yield f"{rack.exit_code(command)} {command}"


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        lines = list(_generate(Path(scratch), sys.argv[1]))
    (FROZEN / f"{sys.argv[1]}-exit-codes.txt").write_text("\n".join(lines) + "\n")
