"""The file of `job submit --each`."""

import subprocess

import pytest

from esnode.base.inputs.errors import BadDocument
from esnode.cli.jobs.submit.command_list import read_commands

CLEAN = "python a.py --lr 0.1\npython a.py --tag 'x #y' a#b\n"
WORDS = [("python", "a.py", "--lr", "0.1"), ("python", "a.py", "--tag", "x #y", "a#b")]


def words_of(tmp_path, data):
    (tmp_path / "runs").write_bytes(data)
    return [command.words for command in read_commands(str(tmp_path / "runs"))]


@pytest.mark.parametrize(
    "data",
    [
        CLEAN.encode(),
        CLEAN.rstrip().encode(),
        CLEAN.replace("\n", "\r\n").encode("utf-8-sig"),
        CLEAN.replace("\n", "\r\n").encode("utf-16"),
        ("#!/bin/sh\n\n  # it's a sweep\n" + CLEAN.replace("\n", "\t# don't; $x\n \n")).encode(),
    ],
)
def test_a_file_as_people_save_it_gives_the_same_commands(tmp_path, data):
    assert words_of(tmp_path, data) == WORDS


@pytest.mark.parametrize("line", ["a > out", "a && b", "X=1 a", 'a "$HOME"', "a *.csv", "a ~/x"])
def test_a_line_with_shell_syntax_runs_in_bash(tmp_path, line):
    assert words_of(tmp_path, line.encode()) == [("bash", "-o", "pipefail", "-c", line)]


def test_a_line_fails_if_the_program_before_its_log_filter_is_killed(tmp_path):
    (words,) = words_of(tmp_path, b"sh -c 'kill -KILL $$' | tee log")

    assert subprocess.run(words, cwd=tmp_path, check=False).returncode == 137


@pytest.mark.parametrize(
    "line",
    [
        "LR=0.1", "A='x y; z' B=$(date +%s)", "export LR=0.1", "cd runs", "set -e",
        "source venv/bin/activate", '. "$HOME/my env/bin/activate"', "conda activate ml",
        "module load cuda", "cd x && source .venv/bin/activate; export A=1;",
        "source settings", ". ./settings.sh big", "A=1 source run1.sh", "source a && source b",
        "[ -f env.sh ] && source env.sh", "test -r env.sh && . env.sh",
        'eval "$(conda shell.bash hook)"', "eval $(~/bin/pyenv init -) && pyenv activate ml",
    ],
)  # fmt: skip
def test_a_line_that_only_sets_up_a_shell_is_refused(tmp_path, line):
    with pytest.raises(BadDocument, match="line 2 only sets up a shell"):
        words_of(tmp_path, f"#!/bin/bash\n{line}\n./train 1\n".encode())


@pytest.mark.parametrize("line", ["./train 1 > 1.log 2>&1 &", "./a & ./b&  # two"])
def test_a_line_that_ends_in_the_background_is_refused(tmp_path, line):
    with pytest.raises(BadDocument, match="line 1 ends with `&`"):
        words_of(tmp_path, line.encode())


@pytest.mark.parametrize(
    "line",
    [
        "LR=0.1 ./train", "source env.sh && ./train", "bash run1.sh", "./a & ./b; wait",
        "source venv/bin/activate; python a.py", "cd x && make", "a 2>&1", "echo '&'", "echo \\&",
        "settle", "cdk deploy", "conda run -n ml python a.py", "./source x",
        "test -f model.pt", "[ -f done ] || ./train", 'eval "$(head -1 runs)"',
        'eval "$(conda shell.bash hook)" && ./train',
    ],
)  # fmt: skip
def test_a_line_that_runs_a_program_is_accepted(tmp_path, line):
    assert len(words_of(tmp_path, line.encode())) == 1


def test_a_variable_may_hold_many_flags(tmp_path):
    flags = " ".join(f"--xla_gpu_enable_option_{number}=true" for number in range(24))

    assert len(words_of(tmp_path, f'XLA_FLAGS="{flags}" python train.py'.encode())) == 1


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("# nothing\n\n", "has no command"),
        ("a\n\nb 'c\n", "line 3 has a quotation mark"),
        ("a \\\n  b\n", "line 1 ends with a backslash"),
        ("a\nb\x00c\n", "line 2 has a control character"),
        ("a\n" * 1001, "at most 1,000"),
        ("a" * 32_001, "line 1 has more than 32,000"),
    ],
    ids=range(6),
)
def test_a_bad_file_gets_one_error(tmp_path, text, error):
    with pytest.raises(BadDocument, match=error):
        words_of(tmp_path, text.encode())
