"""Every attempt of a training job has one hash seed, so that sets keep their order when it resumes.

A default that a launch script gives to Python wins, and a job that has saved keeps its seed.
"""

import json
import os
import subprocess
import sys

import pytest

from esnode.jobs.hook.esnode_hook import formats, state_folder
from esnode.jobs.hook.esnode_hook.environment import (
    IN_PROCESS,
    SETS_HASH_SEED,
    hook_environment,
    job_hash_seed,
)
from esnode.jobs.hook.esnode_hook.hash_seed import should_set_hash_seed
from esnode.jobs.hook.installation import install

DEFAULT = "export PYTHONHASHSEED=${PYTHONHASHSEED:-42}"
JOB_SEED = job_hash_seed("job1")
TRAIN = f"{sys.executable} -c 'print(hash(\"label\"))'"


@pytest.fixture
def run_job(tmp_path):
    install(tmp_path / "hook")
    variables = {"PATH": os.defpath} | hook_environment(
        hook_folder=tmp_path / "hook",
        checkpoint_folder=str(tmp_path / "out"),
        job_id="job1",
        attempt=1,
        request_file=None,
        python_path=None,
    )

    def run(script, *, is_hooked=True):
        environment = variables if is_hooked else {"PATH": os.defpath}
        command = ["bash", "-c", script]
        return subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)

    return run


def hash_under(seed):
    return subprocess.check_output(TRAIN, shell=True, env={"PYTHONHASHSEED": seed}, text=True)


@pytest.mark.parametrize(
    ("lines", "seed"),
    [
        ("TRAIN", JOB_SEED),
        (f'if [ "$DETERMINISTIC" = 1 ]; then {DEFAULT}; fi\nTRAIN', JOB_SEED),
        ("export PYTHONHASHSEED=${PYTHONHASHSEED:-}\nTRAIN", JOB_SEED),
        ("PYTHONHASHSEED=${PYTHONHASHSEED:-42} true\nTRAIN", JOB_SEED),
        ("PYTHONHASHSEED=${PYTHONHASHSEED:-42}\nTRAIN", JOB_SEED),
        (f"{DEFAULT}\nTRAIN", "42"),
        ("PYTHONHASHSEED=${PYTHONHASHSEED:-42} TRAIN", "42"),
        ('NAME=PYTHON; eval "export ${NAME}HASHSEED=\\${${NAME}HASHSEED:-42}"\nTRAIN', "42"),
    ],
)
def test_python_has_the_job_s_seed_unless_a_default_reaches_it(run_job, lines, seed):
    assert run_job(lines.replace("TRAIN", TRAIN)) == hash_under(seed)


@pytest.mark.parametrize(("first_line", "seed"), [(DEFAULT, "42"), ("", JOB_SEED)])
def test_script_below_a_python_launcher_can_apply_its_default(tmp_path, run_job, first_line, seed):
    (tmp_path / "run.sh").write_text(f"{first_line}\n{TRAIN}")

    printed = run_job(f"{sys.executable} -c 'import os; os.system(\"sh run.sh\")'")

    assert printed == hash_under(seed)


def test_restart_for_the_seed_is_invisible_to_the_program(tmp_path, run_job):
    (tmp_path / "torchrun").write_text(
        f"#!{sys.executable} -u\n"
        "import os, sys\n"
        "print(sys.argv, sys.executable, sys.prefix, sys.flags.utf8_mode, sys.stdin.read())\n"
        "print(open('/proc/self/comm').read(), os.read(7, 9), os.getenv('PYTHONHASHSEED'))\n"
    )
    (tmp_path / "torchrun").chmod(0o755)
    script = "echo input | ./torchrun '' 'a b' 7<torchrun"

    assert run_job(script) == run_job(script, is_hooked=False)


def test_program_that_loads_the_hook_late_does_not_run_twice(run_job):
    program = "print(1, flush=True); import site; site.main(); print(2)"

    assert run_job(f"{sys.executable} -S -c '{program}'") == "1\n2\n"


def record(saved_at=1.0, run="1/0", **fields):
    checkpoints = [{"saved_at_unix_seconds": saved_at}] if saved_at else []
    document = {"schema": formats.RESUME_SCHEMA, "started_in": run, "checkpoints": checkpoints}
    return json.dumps(document | fields)


@pytest.mark.parametrize("place", [state_folder.inside, state_folder.beside])
@pytest.mark.parametrize(
    ("records", "is_set"),
    [
        pytest.param([record()], False, id="0.9.0"),
        pytest.param([record(sorted_hashes={})], True, id="0.10.0"),
        pytest.param([record(sorted_hashes={}, sets_hash_seed=False)], False, id="unset"),
        pytest.param([record(sorted_hashes={}, sets_hash_seed=True)], True, id="set"),
        pytest.param([record(sorted_hashes={}, sets_hash_seed=IN_PROCESS)], False, id="process"),
        pytest.param([record(), record(2.0, "2/0", sorted_hashes={})], True, id="newest"),
        pytest.param([record(sets_hash_seed=False), record(sets_hash_seed=True)], False, id="two"),
        pytest.param([record(None, sorted_hashes={})], False, id="unsaved"),
        pytest.param(["{", record(checkpoints=[3]), record("soon")], False, id="damaged"),
    ],
)
def test_saved_job_keeps_its_choice(tmp_path, place, records, is_set):
    for number, text in enumerate(records):
        (folder := place(tmp_path / "out") / "job1" / f"training-{number}").mkdir(parents=True)
        (folder / formats.RECORD_FILE).write_text(text)

    assert should_set_hash_seed(tmp_path / "out", "job1") == is_set


def test_esnode_instrument_leaves_the_seed_to_a_script_s_default(tmp_path):
    install(tmp_path / "hook")
    (tmp_path / "run.sh").write_text(f"{DEFAULT}\nprintenv PYTHONHASHSEED")
    launcher = [sys.executable, "-S", "hook", "--checkpoint=out", "--job-id=run1", "--"]

    printed = subprocess.check_output(
        [*launcher, "sh", "run.sh"], cwd=tmp_path, env={"PATH": os.defpath}, text=True
    )

    assert printed == "42\n"


OLD_LOOP = {"status.json": {"schema": formats.STATUS_SCHEMA, "framework": formats.PLAIN_LOOP}}
OLD_NOTE = {"began.json": {"schema": formats.NOTES_SCHEMA}}
NEW_NOTE = {"began.json": {"schema": formats.NOTES_SCHEMA, "sets_hash_seed": True}}


@pytest.mark.parametrize(
    ("documents", "saved", "last_environment", "is_set"),
    [
        pytest.param(OLD_LOOP, "last.pt", {}, False, id="loop of 0.9.0"),
        pytest.param(OLD_LOOP, "last.pt", {"PYTHONHASHSEED": "7"}, True, id="loop of 0.10.0"),
        pytest.param(OLD_LOOP, "last.pt", {SETS_HASH_SEED: "0"}, False, id="loop failed since"),
        pytest.param({}, "last.pt", {SETS_HASH_SEED: "1"}, True, id="own save under 0.11.0"),
        pytest.param({}, "last.pt", {SETS_HASH_SEED: IN_PROCESS}, False, id="own save"),
        pytest.param(OLD_LOOP, "last.pt", None, True, id="loop without a stored environment"),
        pytest.param({}, "last.pt", {}, False, id="own save under 0.9.0"),
        pytest.param({}, "last.pt", {"PYTHONHASHSEED": "7"}, True, id="own save under 0.10.0"),
        pytest.param({}, "config.yaml", {"PYTHONHASHSEED": "7"}, False, id="nothing saved"),
        pytest.param(OLD_NOTE, "last.pt", None, True, id="own save under an older launcher"),
        pytest.param(NEW_NOTE, "last.pt", None, False, id="another command of a Slurm job"),
        pytest.param({}, "last.pt", None, False, id="files of an earlier job"),
    ],
)
def test_program_without_a_record_keeps_the_seed_of_its_last_attempt(
    tmp_path, documents, saved, last_environment, is_set
):
    folder = state_folder.inside(tmp_path / "out") / "job1"
    folder.mkdir(parents=True)
    (tmp_path / "out" / saved).touch()
    for name, fields in documents.items():
        (folder / name).write_text(json.dumps(fields))

    found = should_set_hash_seed(tmp_path / "out", "job1", last_environment)

    assert found == is_set
