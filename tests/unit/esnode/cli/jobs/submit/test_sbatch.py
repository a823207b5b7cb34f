"""A script for Slurm gets what its `#SBATCH` lines ask for, or is refused with advice."""

import re
import subprocess
import sys

import pytest
from click.testing import CliRunner

from esnode.cli import cli
from esnode.cli.jobs.submit import command as submit_command
from esnode.cli.jobs.submit import each
from esnode.cli.jobs.submit.sbatch import ignored_note
from esnode.cli.jobs.submit.shell_differences import shell_differences
from esnode.cli.shared.context import EXIT_USAGE
from esnode.jobs.model.spec_parser import spec_of

ACCEPTED = 99


@pytest.fixture
def submit(tmp_path, monkeypatch):
    """Return a function that submits a script, up to the point where the agent is needed."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(submit_command, "open_operator", lambda *_: sys.exit(ACCEPTED))
    monkeypatch.setattr(each, "open_operator", lambda *_: sys.exit(ACCEPTED))

    def run(script, line):
        (tmp_path / "train.sh").write_text(script)
        words = ["job", "submit", *line.split()]
        monkeypatch.setattr(sys, "argv", ["esnode", *words])
        return CliRunner().invoke(cli, words)

    return run


def suggestion(result):
    assert result.exit_code == EXIT_USAGE, result.output
    return re.search("`(.*)`", " ".join(result.output.split()))[1]


@pytest.mark.parametrize(
    ("request_", "count"),
    [
        ("--gres=gpu:2", 2),
        ("--gres gpu", 1),
        ("--gres=lscratch:50,gpu:a100:4", 4),
        ("-G3", 3),
        ("--gpus-per-node=h100:8", 8),
        ("--gpus-per-task=2 --ntasks-per-node=2", 4),
        ("--tres-per-task=gres/gpu=2", 2),
    ],
)
def test_script_that_asks_for_gpus_is_refused_without_them(submit, tmp_path, request_, count):
    script = f"#!/bin/bash\n\n# A comment\n#SBATCH {request_}\n#SBATCH -t 5\ntrue\n"

    result = submit(script, "--time 1h -- bash train.sh fast")

    options = f"--gpus {count} --env SLURM_SUBMIT_DIR={tmp_path} --time 1h"
    assert suggestion(result) == f"esnode job submit {options} -- bash train.sh fast"
    assert "--gpus 0" in result.output


@pytest.mark.parametrize(
    ("script", "line"),
    [
        ("#SBATCH --gres=gpu:2\n", "--gpus 0 -- bash train.sh"),
        ("#SBATCH --gres=gpu:2\n", "--gpus 1 -- bash train.sh"),
        ("#SBATCH --gres=gpu:2\n", "-- cat train.sh"),
        ("#SBATCH --gres=gpu:0\n", "-- bash train.sh"),
        ("#SBATCH --gres=gpumem:10g\n", "-- bash train.sh"),
        ("##SBATCH --gres=gpu:2\n", "-- bash train.sh"),
        ("sbatch <<END\n#SBATCH --gres=gpu:2 --array=1-3\nEND\n", "-- bash train.sh"),
        ("#SBATCH --array=0-2\n", "--env SLURM_ARRAY_TASK_ID=1 -- bash train.sh"),
        ("#SBATCH --array=0-2\n", "-- env SLURM_ARRAY_TASK_ID=1 bash train.sh"),
    ],
)
def test_script_whose_lines_are_met_or_do_not_count_is_accepted(submit, script, line):
    assert submit(script, line).exit_code == ACCEPTED


@pytest.mark.parametrize("line", ["--gpus 1 -- bash train.sh", "train.sh"])
def test_array_becomes_a_sweep(submit, line):
    command = suggestion(submit("#SBATCH --array=0-8:4,20%2 -o out_%a.log\n", line))

    lines = r"printf 'SLURM_ARRAY_TASK_ID=%s bash train.sh\n' $(seq 0 4 8) 20"
    assert command.startswith(f"{lines} | esnode job submit --log out_%j.log --at-most 2 ")
    assert "--env SLURM_ARRAY_TASK_COUNT=4 " in command
    assert command.endswith("--gpus 1 --each -")


@pytest.mark.parametrize(
    "line",
    [
        "bash train.sh",
        "bash train.sh 1 | tee log",
        "SLURM_ARRAY_TASK_ID= bash train.sh",
        "SLURM_ARRAY_TASK_ID=1; bash train.sh",
        "SLURM_ARRAY_TASK_ID=1 source env.sh && bash train.sh",
        "git pull && bash train.sh",
    ],
)
def test_line_of_a_sweep_without_an_index_is_refused(submit, tmp_path, line):
    (tmp_path / "runs").write_text(f"SLURM_ARRAY_TASK_ID=0 bash train.sh\n{line}\n")

    result = submit("#SBATCH --array=0-2\n", "--each runs")

    assert result.exit_code == EXIT_USAGE
    assert "asks for an array" in result.output
    assert "line 2" in result.output


@pytest.mark.parametrize(
    ("line", "options"),
    [
        ("SLURM_ARRAY_TASK_ID=1 bash train.sh", ""),
        ("env A=1 SLURM_ARRAY_TASK_ID=1 bash train.sh | tee log", ""),
        ("cd . && SLURM_ARRAY_TASK_ID=1 bash train.sh", ""),
        ("export SLURM_ARRAY_TASK_ID=1; source env.sh && bash train.sh", ""),
        ("SLURM_ARRAY_TASK_ID=1; export SLURM_ARRAY_TASK_ID; bash train.sh", ""),
        ("SLURM_ARRAY_TASK_ID=$((1 + 1)) bash train.sh", ""),
        ("SLURM_ARRAY_TASK_ID=1 OUT=run-$(date +%s) bash train.sh", ""),
        ("for i in 0 1; do SLURM_ARRAY_TASK_ID=$i bash train.sh; done", ""),
        ("bash train.sh", "--env SLURM_ARRAY_TASK_ID=1"),
    ],
)
def test_line_of_a_sweep_with_an_index_is_accepted(submit, tmp_path, line, options):
    (tmp_path / "runs").write_text(line)

    assert submit("#SBATCH --array=0-2\n", f"{options} --each runs").exit_code == ACCEPTED


@pytest.mark.parametrize("line", ["bash train.sh", "true && bash train.sh | grep '[0-9%]'"])
@pytest.mark.parametrize("option", ["--each runs", "--each=runs"])
def test_command_that_is_suggested_for_a_line_runs_the_array(submit, tmp_path, line, option):
    script = "#SBATCH --array=0-2\necho $SLURM_ARRAY_TASK_ID\n"
    (tmp_path / "runs").write_text(line)

    printer, _, options = suggestion(submit(script, option)).partition(" | esnode job submit ")

    assert "runs" not in options.split()
    shell = f"{printer} | tee runs | bash"
    assert subprocess.check_output(["bash", "-c", shell], text=True) == "0\n1\n2\n"
    assert submit(script, options.replace("--each -", option)).exit_code == ACCEPTED


@pytest.mark.parametrize("before", ["", "cp a b && ", "test -f train.sh && "])
def test_sweep_of_a_script_that_asks_for_gpus_is_refused(submit, tmp_path, before):
    (tmp_path / "runs").write_text(f"{before}SLURM_ARRAY_TASK_ID=1 bash train.sh | tee log\n")

    result = submit("#SBATCH --gres=gpu:1 --array=1-2\n", "--each runs")

    options = f"--gpus 1 --env SLURM_SUBMIT_DIR={tmp_path} --each runs"
    assert suggestion(result) == f"esnode job submit {options}"


def test_note_names_only_what_the_job_lacks():
    script = "#SBATCH --gres=gpu:1\n#SBATCH --time=90\n"
    document = {"name": "a", "command": ["true"], "devices": {"gpu": 1}}
    complete = document | {"time_limit": "90m", "environment": {"SLURM_SUBMIT_DIR": "/"}}

    note = ignored_note([script], spec_of(document))

    assert "The options for them are `--time 90m`." in note
    assert "--gres" not in note
    assert "--env SLURM_SUBMIT_DIR=" in note
    assert ignored_note([script], spec_of(complete)) is None


@pytest.mark.parametrize(("start", "has_note"), [("", False), ("COMMAND = ", True)])
def test_port_in_a_docstring_gets_no_note(tmp_path, monkeypatch, start, has_note):
    monkeypatch.chdir(tmp_path)
    text = f'HELP = """\nusage\n"""\n{start}"""\ntorchrun --master_port=1234 train.py\n"""\n'
    (tmp_path / "train.py").write_text(text)

    notes = shell_differences(spec_of({"name": "a", "command": ["python", "train.py"]}))

    assert any("fixed port" in note for note in notes) == has_note
