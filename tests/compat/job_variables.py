"""Generate `frozen/VERSION-job-variables.txt`, the variables that a release gives a job.

    python -m tests.compat.job_variables 0.7.0

Jobs print their environment under the released agent. The file has one `[section]` per kind of
job, and one `NAME=VALUE` per line. What differs between runs is replaced, as in `<job ID>`.
The container jobs need root, a Docker client and Podman.
"""

import json
import os
import pwd
import re
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

from tests.compat.interfaces import FROZEN, read_frozen
from tests.compat.release import install
from tests.support.harness.agent.agents import run_esnode, running_agent
from tests.support.harness.jobs.job_agents import end_all, output, wait_for
from tests.support.harness.third_party.container_engine import IMAGE, container_engine

_BOTH_GPUS = {"devices": {"gpu": 2}}
_PCI_ORDER = {"environment": {"CUDA_DEVICE_ORDER": "PCI_BUS_ID"}}
_CONTAINER = {"command": ["docker", "run", "--network=none", "--rm", "--gpus=all", IMAGE, "env"]}
PROCESS_JOBS = {
    "no GPU": {},
    "two GPUs": _BOTH_GPUS,
    "two GPUs in PCI order": _BOTH_GPUS | _PCI_ORDER,
}
CONTAINER_JOBS = {
    "container with two GPUs": _CONTAINER | _BOTH_GPUS,
    "container with two GPUs in PCI order": _CONTAINER | _BOTH_GPUS | _PCI_ORDER,
}
_FROM_THE_ENGINE = ("HOME", "HOSTNAME", "PATH", "TERM", "container")
_FROM_THE_TEST_MACHINE = ("LC_CTYPE", "PYTHONPATH")
"""Job variables that come from the test machine, and are ignored.

Python sets the first if the locale exists, and the second selects the release.
"""


class JobEnvironments:
    """Runs jobs under one agent, and reads the variables that they got."""

    def __init__(self, agent, environment):
        self._agent, self._environment = agent, environment

    def of_process(self, kind):
        return self._run({"command": ["env"]} | PROCESS_JOBS[kind])

    def of_container(self, kind, engine):
        fields = CONTAINER_JOBS[kind]
        found = self._run(
            fields | {"environment": fields.get("environment", {}) | engine.variables}
        )
        return {name: value for name, value in found.items() if name not in _FROM_THE_ENGINE}

    def _run(self, fields):
        folder = self._agent.state_dir.parent
        (folder / "job.json").write_text(json.dumps({"name": "probe"} | fields))
        words = (f"--state-dir={self._agent.state_dir}", "job", "submit", "--json", "job.json")
        login = {"HOME": pwd.getpwuid(os.getuid()).pw_dir}
        done = run_esnode(folder, *words, **login | self._environment)
        assert done.returncode == 0, done.stderr
        job = json.loads(done.stdout)["id"]
        wait_for(self._agent, job, "succeeded")
        variables = re.findall(r"(?m)^(\w+)=(.*)$", output(self._agent, job))
        return {
            name: self._generalized(name, value, job)
            for name, value in variables
            if name not in _FROM_THE_TEST_MACHINE
        }

    def _generalized(self, name, value, job):
        if value == pwd.getpwuid(os.getuid()).pw_dir:
            return "<home>"
        if value == pwd.getpwuid(os.getuid()).pw_name:
            return "<user>"
        if name == "PATH":
            return re.sub("^/.+", "<directories>", value)
        if name.endswith("_PORT"):
            return re.sub("^2[0-8][0-9]{3}$", "<port>", value)
        if name == "ESNODE_JOB_AGENT":
            return re.sub("^[0-9a-f]{8}$", "<agent ID>", value)
        if name in ("SCREENDIR", "TMUX_TMPDIR"):
            return re.sub(r"^/.*/esnode-job-\w+$", "<private folder>", value)
        for index, gpu in enumerate(self._agent.status()["gpus"]):
            value = value.replace(gpu["uuid"], f"<UUID of GPU {index}>")
        return value.replace(str(self._agent.state_dir), "<state>").replace(job, "<job ID>")


def read_job_variables(version):
    """Return the variables of a release, by kind of job."""
    return {
        kind: dict(line.split("=", 1) for line in lines)
        for kind, lines in read_frozen(f"{version}-job-variables").items()
    }


@contextmanager
def job_environments(folder, *flags, release=None):
    """Yield the job environments of a release, or of the working tree."""
    environment = release.environment if release else {}
    with running_agent(folder, "--hardware=simulated:h100x2", *flags, **environment) as agent:
        try:
            yield JobEnvironments(agent, environment)
        finally:
            end_all(agent.state_dir)


def _generate(scratch, version):
    for name in ("release", "engine"):
        (scratch / name).mkdir()
    with job_environments(scratch, release=install(scratch / "release", version)) as found:
        kinds = {kind: found.of_process(kind) for kind in PROCESS_JOBS}
        with container_engine(scratch / "engine") as engine:
            kinds |= {kind: found.of_container(kind, engine) for kind in CONTAINER_JOBS}
    for kind, variables in kinds.items():
        yield f"[{kind}]"
        yield from (f"{name}={value}" for name, value in sorted(variables.items()))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        lines = list(_generate(Path(scratch), sys.argv[1]))
    (FROZEN / f"{sys.argv[1]}-job-variables.txt").write_text("\n".join(lines) + "\n")
