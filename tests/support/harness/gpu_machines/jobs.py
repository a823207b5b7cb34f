"""Submits `use_gpu.py` as a job, as a user would, and follows it."""

import json

from tests.support.harness.agent.agents import wait_until
from tests.support.harness.gpu_machines.machine import printed_facts
from tests.support.harness.jobs import job_agents


class GpuJob:
    """A job that keeps its GPU until `finish`."""

    def __init__(self, machine, agent, name, job_options, *options, framework="torch"):
        self._agent = agent
        self._end_file = machine.folder / f"{name}.end"
        command = machine.use_gpu(*options, "--until", self._end_file, framework=framework)
        submit = ("job", "submit", "--json", f"--name={name}", *job_options.split())
        self.id = json.loads(machine.esnode(*submit, "--", *command))["id"]

    @property
    def document(self):
        return job_agents.jobs(self._agent)[self.id]

    @property
    def output(self):
        try:
            return job_agents.output(self._agent, self.id)
        except FileNotFoundError:
            return ""

    @property
    def facts(self):
        return printed_facts(self.output)

    def wait_until_ready(self):
        def is_settled():
            return "ready_at" in self.facts or self.document["state"] in job_agents.ENDED

        wait_until(is_settled, seconds=60, why=f"the job starts: {self.document['waits']}")
        assert "ready_at" in self.facts, self.output

    def finish(self):
        """Let the program exit, and return the job's final state."""
        self._end_file.touch()
        job_agents.wait_for(self._agent, self.id, *job_agents.ENDED, seconds=60)
        return self.document["state"]
