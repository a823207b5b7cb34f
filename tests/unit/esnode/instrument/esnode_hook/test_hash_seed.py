"""esnode sets `PYTHONHASHSEED` for a training job, so that sets keep their order when it resumes.

It does not if the job's script sets its own default, or if the job has already saved without that
seed.
"""

import json
import os
import shlex
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode._instrument import install
from esnode._instrument.esnode_hook import formats, state_folder
from esnode._instrument.esnode_hook.environment import SETS_HASH_SEED
from esnode._instrument.esnode_hook.hash_seed import should_set_hash_seed

DEFAULT = "export PYTHONHASHSEED=${PYTHONHASHSEED:-42}"


def sets_seed(folder, command, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
        (folder / name).chmod(0o755)
    variables = {"PATH": str(folder / "bin"), "HOME": str(folder / "home")}
    return should_set_hash_seed(command, folder, variables, folder / "out", "job1")


@pytest.mark.parametrize(
    ("lines", "has_default"),
    [
        (f"{DEFAULT}\nTRAIN", True),
        ('export OMP_NUM_THREADS=1 PYTHONHASHSEED="${PYTHONHASHSEED-42}"\nTRAIN', True),
        (': "${PYTHONHASHSEED:=42}"\nexport PYTHONHASHSEED\nTRAIN', True),
        ('if [ -z "$PYTHONHASHSEED" ]; then export PYTHONHASHSEED=42; fi\nTRAIN', True),
        ("[[ -v PYTHONHASHSEED ]] || declare -x PYTHONHASHSEED=42\nTRAIN", True),
        ("SEED=${PYTHONHASHSEED:-42}\nexport A=1 \\\n  PYTHONHASHSEED=$SEED\nTRAIN", True),
        ("PYTHONHASHSEED=${PYTHONHASHSEED:-42} \\\n  TRAIN", True),
        ("set -a\nPYTHONHASHSEED=${PYTHONHASHSEED:-42}\nTRAIN", True),
        (f"echo starting && {DEFAULT}  # for repeatable runs\nTRAIN", True),
        (f"# {DEFAULT}\nTRAIN", False),
        ('echo "PYTHONHASHSEED=${PYTHONHASHSEED:-42} on $HOSTNAME"\nTRAIN', False),
        ("PYTHONHASHSEED=42 true\nTRAIN", False),
        ("PYTHONHASHSEED=${PYTHONHASHSEED:-42}\nTRAIN", False),
        ('export PYTHONHASHSEED="$PYTHONHASHSEED"\nTRAIN', False),
        ("export MY_PYTHONHASHSEED=${MY_PYTHONHASHSEED:-42}\nTRAIN", False),
    ],
)
def test_default_is_recognized_if_bash_passes_it_to_the_program(tmp_path, lines, has_default):
    script = lines.replace("TRAIN", "env")
    printed = subprocess.check_output(["bash", "-c", script], env={"PATH": os.defpath}, text=True)

    assert ("PYTHONHASHSEED=42" in printed.splitlines()) == has_default
    assert sets_seed(tmp_path, ["bash", "run.sh"], {"run.sh": script}) != has_default
    assert sets_seed(tmp_path, ["bash", "-c", script], {}) != has_default


@pytest.mark.parametrize(
    ("command", "files"),
    [
        ("./train", {"train": f"#!/usr/bin/env bash\n{DEFAULT}"}),
        ("train", {"bin/train": f"#!/bin/sh\n{DEFAULT}"}),
        ("bash -eu train", {"train": DEFAULT}),
        ("bash 'my runs/a b.sh'", {"my runs/a b.sh": DEFAULT}),
        ("srun --ntasks=1 conda run bash run.sh", {"run.sh": DEFAULT}),
        ("bash -c 'cd exp && ./run.sh'", {"exp/run.sh": DEFAULT}),
        ("bash -c '. ~/settings; python train.py'", {"home/settings": DEFAULT}),
        ("bash -c 'source ${HOME}/env.sh; python train.py'", {"home/env.sh": DEFAULT}),
        ("bash s/run.sh", {"s/run.sh": 'source "$(dirname "$0")/env.sh"', "s/env.sh": DEFAULT}),
        ("bash s/run.sh", {"s/run.sh": '. "$ROOT/lib/env.sh"', "lib/env.sh": DEFAULT}),
        ("make train", {"Makefile": "export PYTHONHASHSEED ?= 42\ntrain:\n\tpython train.py"}),
    ],
)
def test_default_is_found_in_the_scripts_that_the_command_runs(tmp_path, command, files):
    assert not sets_seed(tmp_path, shlex.split(command), files)


def test_mention_in_python_code_is_no_default(tmp_path):
    code = f'#!/usr/bin/env python\n"""Run: {DEFAULT}"""\nos.environ["PYTHONHASHSEED"] = "42"'
    files = {"train.py": code, "run.sh": "python train.py; bash run.sh", "other.sh": DEFAULT}

    assert sets_seed(tmp_path, ["bash", "run.sh"], files)
    assert sets_seed(tmp_path, ["python", "-c", 'os.environ["PYTHONHASHSEED"] = "42"'], {})


def test_pipe_that_the_command_names_is_not_opened(tmp_path):
    os.mkfifo(tmp_path / "run.sh")

    assert sets_seed(tmp_path, ["bash", "run.sh"], {})


@given(st.lists(st.text("ab/.~${}()'\" \n\0#;\\", max_size=40), min_size=1, max_size=4))
def test_any_command_without_the_variable_gets_the_seed(tmp_path_factory, command):
    assert sets_seed(tmp_path_factory.getbasetemp() / "absent", command, {})


def record(saved_at=1.0, run="1/0", **fields):
    checkpoints = [{"saved_at_unix_seconds": saved_at}] if saved_at else []
    document = {"schema": formats.RESUME_SCHEMA, "started_in": run, "checkpoints": checkpoints}
    return json.dumps(document | fields)


@pytest.mark.parametrize("place", [state_folder.inside, state_folder.beside])
@pytest.mark.parametrize(
    ("records", "with_default", "without_default"),
    [
        ([record()], False, False),
        ([record(sorted_hashes={})], True, True),
        ([record(sorted_hashes={}, sets_hash_seed=False)], False, False),
        ([record(sorted_hashes={}, sets_hash_seed=True)], True, True),
        ([record(), record(2.0, "2/0", sorted_hashes={})], True, True),
        ([record(sets_hash_seed=False), record(sets_hash_seed=True)], False, True),
        ([record(None, sorted_hashes={})], False, True),
        (["{", record(checkpoints=[3]), record("soon")], False, True),
    ],
    ids=["0.9.0", "0.10.0", "unset", "set", "newest", "two-commands", "unsaved", "damaged"],
)
def test_saved_job_keeps_its_choice(tmp_path, place, records, with_default, without_default):
    top = place(tmp_path / "out") / "job1"
    files = {top / f"training-{number}/resume.json": text for number, text in enumerate(records)}

    assert sets_seed(tmp_path, ["sh", "-c", DEFAULT], files) == with_default
    assert sets_seed(tmp_path, ["python", "train.py"], files) == without_default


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
    command = ["sh", "-c", DEFAULT]

    found = should_set_hash_seed(command, tmp_path, {}, tmp_path / "out", "job1", last_environment)

    assert found == is_set
