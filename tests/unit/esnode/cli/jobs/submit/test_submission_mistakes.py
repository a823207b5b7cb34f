"""`job submit` names the true cause of common mistakes, such as a script with Windows line endings.

A job that submits another passes on only the settings that its user chose.
"""

import os
import sys

import pytest
from click.testing import CliRunner

from esnode.cli import cli
from esnode.cli.jobs.submit.caller_environment import caller_environment, whole_environment
from esnode.cli.jobs.submit.options import apply_options, command_document
from esnode.cli.jobs.submit.sbatch import command_for_script
from esnode.jobs.supervisor.spawn import execute

BROKEN_SCRIPTS = [
    (b"#!/bin/sh\r\necho\r\n", "has Windows line ends"),
    (b"#!/deleted/env/bin/python\n", "names the interpreter /deleted/env/bin/python"),
    (b"echo\n", "has no `#!` line"),
]


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


def submitted(*command, **given):
    options = {"name": None, "gpus": 1, "priority": None, "preemptible": False, **given}
    document = command_document(command, options)
    apply_options(document, options)
    return document


def write_script(folder, content):
    (folder / "go.sh").write_bytes(content)
    (folder / "go.sh").chmod(0o755)


@pytest.mark.parametrize(("content", "cause"), BROKEN_SCRIPTS)
def test_broken_script_is_accepted_with_its_cause(folder, capsys, content, cause):
    write_script(folder, content)

    assert submitted("./go.sh")["command"] == ["./go.sh"]

    assert f"warning: ./go.sh {cause}" in capsys.readouterr().err
    with pytest.raises(OSError, match=f"the script {cause}"):
        execute(["go.sh"], {"PATH": str(folder)})


def test_missing_program_keeps_the_kernels_error():
    with pytest.raises(FileNotFoundError, match="No such file"):
        execute(["./absent"], {})


@pytest.mark.parametrize(("content", "is_warned"), [(b"echo a\r\n", True), (b"echo a\n", False)])
def test_script_for_a_shell_needs_only_the_right_line_ends(folder, capsys, content, is_warned):
    write_script(folder, content)

    submitted("bash", "-e", "go.sh")

    assert ("warning: go.sh" in capsys.readouterr().err) == is_warned


@pytest.mark.parametrize(
    ("name", "advised"),
    [("%A.out", "%j.out"), ("%x-%J.out", "%x-%j.out"), ("%A_%a.out", "%j.out"), ("%j.o", "%j.o")],
)
def test_advised_log_gives_each_job_a_file(folder, name, advised):
    write_script(folder, f"#SBATCH --output={name}\n".encode())
    given = {"name": None, "gpus": None, "priority": None, "preemptible": False}

    assert f" --log {advised} " in command_for_script("go.sh", given)


@pytest.mark.parametrize(
    ("name", "is_warned"),
    [("%A.out", True), ("%N.log", True), ("%x-%j.log", False), ("100%.log", False),
     ("top1%Acc.log", False)],
)  # fmt: skip
def test_log_keeps_its_name_as_typed(folder, capsys, name, is_warned):
    assert submitted("true", log_path=name)["logs"]["copy"] == str(folder / name)
    assert ("as typed" in capsys.readouterr().err) == is_warned


@pytest.mark.parametrize(
    ("variables", "passed_port"),
    [
        ({"ESNODE_JOB_PORT": "20001", "MASTER_PORT": "20002", "PET_MASTER_PORT": "20002"}, None),
        ({"ESNODE_JOB_PORT": "20001", "MASTER_PORT": "23456", "PET_MASTER_PORT": "20002"}, "23456"),
        ({"MASTER_PORT": "23456"}, "23456"),
    ],
)
def test_job_passes_on_a_port_only_if_its_user_chose_it(monkeypatch, variables, passed_port):
    monkeypatch.setattr(os, "environ", variables)

    commands = ["true"], ["docker", "run", "-e", "MASTER_PORT", "-e", "PET_MASTER_PORT", "image"]

    for passed in (
        *(caller_environment(command).passed for command in commands),
        whole_environment(),
    ):
        assert passed.get("MASTER_PORT") == passed_port
        assert "PET_MASTER_PORT" not in passed


_READS_PORT = "python -c 'pass' --port $MASTER_PORT"
_LAUNCH = "torchrun --master_port $MASTER_PORT"
_ONE_OR_MORE = f"N=1; if [ -f hosts ]; then N=$(wc -l < hosts); fi; {_LAUNCH} --nnodes $N"
_PORTS = ["MASTER_PORT", "PET_MASTER_PORT"]
_RANK = ("RANK=1", "WORLD_SIZE=2")


@pytest.mark.parametrize(
    ("script", "options", "inherited"),
    [
        (_READS_PORT, {"env": _RANK}, _PORTS),
        ("true", {"env": _RANK, "env_all": True}, _PORTS),
        (f"{_LAUNCH} --nnodes 2 --node_rank $1", {}, _PORTS),
        (f"{_LAUNCH} --nnodes $(wc -l < hosts) --node_rank $1", {}, _PORTS),
        (f"{_ONE_OR_MORE} --node_rank $NODE_RANK", {"env": ["NODE_RANK=0"]}, _PORTS),
        ("torchrun --nnodes 2", {}, _PORTS),
        (_ONE_OR_MORE, {}, []),
        (f"{_LAUNCH} --nnodes 1 --node_rank 0", {"env_all": True}, []),
        (_READS_PORT, {"env": ("RANK=0", "WORLD_SIZE=1")}, []),
        (_READS_PORT, {"env_all": True}, []),
    ],
)
def test_only_a_part_of_a_training_inherits_the_submitting_jobs_port(
    folder, monkeypatch, script, options, inherited
):
    ports = {"ESNODE_JOB_PORT": "20001", "MASTER_PORT": "20002", "PET_MASTER_PORT": "20002"}
    monkeypatch.setattr(os, "environ", {"PATH": os.environ["PATH"], **ports})
    write_script(folder, script.encode())

    environment = submitted("bash", "go.sh", "1", **options)["environment"]

    passed = {name: value for name, value in environment.items() if "PORT" in name}
    assert passed == dict.fromkeys(inherited, "20002")


def test_option_of_the_program_gets_the_advice_to_use_dashes():
    done = CliRunner().invoke(cli, ["job", "submit", "--gpus", "1", sys.executable, "--lr", "3"])

    assert done.exit_code == 2
    assert f"--gpus 1 -- {sys.executable} --lr 3`" in done.stderr


def test_mistyped_option_of_the_submission_keeps_its_suggestion():
    done = CliRunner().invoke(cli, ["job", "submit", "--lgo", "a.log", sys.executable])

    assert (done.exit_code, "--log" in done.stderr) == (2, True)
