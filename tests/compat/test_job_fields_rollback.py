"""Jobs keep every field through an upgrade, a rollback to the last release, and another upgrade."""

import json
import os
import sys
from contextlib import ExitStack, contextmanager

import pytest

from cluster.base import system
from cluster.base.structs import replace
from esnode.jobs.model.field_variables import FIELD_VARIABLES
from esnode.jobs.model.journal import JobJournal
from esnode.jobs.model.records import Result
from esnode.jobs.model.spec import KEYS
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.model.stored_spec import encode_stored_spec
from tests.support.builders.job_fields import spec_with_field
from tests.support.builders.job_records import NOW, SPEC, ended, submitted
from tests.support.builders.projects import write_files
from tests.support.fakes.chat_services import chat_services
from tests.support.harness.agent.agents import run_esnode, running_agent, wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow]


class Node:
    """A machine whose agent and commands are those of the release, or of this tree."""

    def __init__(self, folder, webhook_url):
        self.folder = folder
        self.flags = ("--hardware=simulated:h100x2", f"--alert-webhook-url={webhook_url}")

    @contextmanager
    def running(self, environment):
        self.environment = environment
        with running_agent(self.folder, *self.flags, **environment) as self.agent:
            yield
            self.agent.end()

    def run(self, *words):
        state = f"--state-dir={self.agent.state_dir}"
        done = run_esnode(self.folder, state, *words, timeout_seconds=90, **self.environment)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def submit(self, *words):
        return json.loads(self.run("job", "submit", "--json", *words))["id"]

    def submit_with_every_field(self, gate):
        """Submit a job that waits for the job `gate`."""
        document = {
            "name": "train",
            "command": ["true"],
            "workdir": str(self.folder),
            "devices": {"gpu": 1, "gpu_memory": "6GB", "shared": True},
            "power": {"limit": "300W", "reserve": "250W"},
            "checkpoint": {"class": "app", "path": f"{self.folder}/out", "resume_args": "-r 'a b'"},
            "logs": {"copy": f"{self.folder}/%j.out"},
            "time_limit": "90m",
            "instrument": True,
            "notify": True,
            "account": system.find_group(os.getgid()).gr_name,
            "after": [gate],
            "after_any": [gate],
            "at_most": 3,
            "retries": 2,
        }
        (self.folder / "job.json").write_text(json.dumps(document))
        return self.submit("job.json")

    def document(self, job):
        return json.loads(self.run("job", "show", "--json", job))

    def fields(self, job):
        document = self.document(job)
        assert document["state"] == "queued", document["reason"]
        assert not document["spec"].pop("environment", {}).keys() & FIELD_VARIABLES.keys()
        return spec_of(document["spec"])


def test_jobs_keep_their_fields_through_an_upgrade_and_a_rollback(tmp_path, release):
    with ExitStack() as stack:
        node = Node(tmp_path, f"{stack.enter_context(chat_services()).address}/hook")
        stack.callback((tmp_path / "open").touch)
        with node.running(release.environment):
            gate = node.submit("--", "sh", "-c", "until [ -e open ]; do sleep 0.1; done")
            old = node.submit_with_every_field(gate)
            expected = node.fields(old)
        for path in set(FIELD_VARIABLES.values()) - {"interactive"}:  # it needs a terminal
            assert getattr(expected, KEYS[path].attribute) != KEYS[path].default, path

        with node.running({}):
            new = node.submit_with_every_field(gate)
            assert node.fields(old) == node.fields(new) == expected
        with node.running(release.environment):
            assert node.fields(old) == node.fields(new) == expected
        with node.running({}):
            assert node.fields(old) == node.fields(new) == expected
            (tmp_path / "open").touch()
            wait_until(
                lambda: all(node.document(job)["state"] == "succeeded" for job in (old, new)),
                seconds=60,
                why="both jobs",
            )


@pytest.mark.slow
def test_an_update_and_a_retry_survive_a_rollback(tmp_path, release):
    node = Node(tmp_path, "")
    node.flags = node.flags[:1]
    with node.running({}):
        failing = node.submit("--retries=3", "--", "sh", "-c", "echo x >> tries; false")
        wait_until(
            lambda: node.document(failing)["spec"]["retries"] == 2,
            seconds=30,
            why="the first retry",
        )
        node.run("job", "stop", failing)
        waiting = node.submit(f"--after={failing}", "--", "touch", "superseded")
        node.run("job", "update", waiting, "--", "touch", "corrected")
    with node.running(release.environment):
        assert node.document(waiting)["spec"]["command"] == ["touch", "corrected"]
        assert node.document(failing)["state"] == "stopped"
        assert node.document(failing)["spec"]["retries"] == 2
    with node.running({}):
        assert node.document(failing)["spec"]["retries"] == 2


@pytest.mark.parametrize("starts_under_release", [True, False])
def test_kept_and_live_files_survive_a_rollback(tmp_path, release, starts_under_release):
    node = Node(tmp_path, "")
    node.flags = node.flags[:1]
    with ExitStack() as stack:
        stack.callback((tmp_path / "open").touch)
        with node.running({}):
            script = "touch began; until [ -e open ]; do sleep 0.1; done"
            node.submit("--gpus=2", "--", "sh", "-c", script)
            wait_until((tmp_path / "began").exists, seconds=60, why="the first job's start")
            write_project(tmp_path, "old")
            kept = node.submit("--gpus=1", "--", sys.executable, "train.py")
            live = node.submit("--gpus=1", "--live-files", "--", sys.executable, "train.py")
        write_project(tmp_path, "new")
        if not starts_under_release:
            with node.running(release.environment):
                assert node.document(kept)["state"] == node.document(live)["state"] == "queued"
        with node.running(release.environment if starts_under_release else {}):
            (tmp_path / "open").touch()
            node.run("job", "wait", kept, live)
            results = [node.run("job", "logs", job).splitlines()[-1] for job in (kept, live)]

    assert results == ["old old", "new new"]


def write_project(folder, version):
    script = f"import model; print('{version}', model.VERSION)"
    write_files(folder, {"train.py": script, "model.py": f"VERSION = '{version}'"})


READ_SPECS = """
import json, sys
from esnode.jobs.model.spec_parser import document_of
from esnode.jobs.model.stored_spec import decode_stored_spec

print(json.dumps([document_of(decode_stored_spec(text)) for text in sys.argv[1:]]))
"""


def test_release_reads_each_field_under_its_name(release):
    specs = [spec_with_field(variable) for variable in FIELD_VARIABLES]

    documents = json.loads(release.python("-c", READ_SPECS, *map(encode_stored_spec, specs)))

    assert list(map(spec_of, documents)) == specs


READ_JOURNAL = """
import sys, time
from pathlib import Path
from esnode.jobs.model.journal import JobJournal

journal = JobJournal(Path(sys.argv[1]), time.time)
journal.load()
print([(job.is_resumable, job.spec.environment) for job in journal.table])
"""


async def test_release_does_not_resume_a_job_that_has_lost_its_variables(tmp_path, release):
    journal = JobJournal(tmp_path, lambda: NOW)
    journal.load()
    spec = replace(SPEC, environment=(("SEED", "1"),))
    await journal.add(submitted(spec=spec), ended(result=Result.FAILED))
    journal.archive_later(journal.table)
    assert await journal.purge()

    assert release.python("-c", READ_JOURNAL, str(tmp_path)).strip() == "[(False, ())]"
