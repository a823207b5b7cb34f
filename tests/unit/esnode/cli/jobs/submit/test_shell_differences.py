"""`job submit` warns of real differences between a job and the user's shell, and stays quiet
otherwise.
"""

import os
import random
import shlex

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from esnode.cli.jobs.submit import shell_differences as _shell_differences
from esnode.cli.jobs.submit.caller_process import add_caller_process
from esnode.cli.jobs.submit.options import apply_options, command_document
from esnode.cli.jobs.submit.run_scripts import run_scripts
from esnode.cli.jobs.submit.shell_differences import directory_note, shell_differences
from esnode.cli.jobs.submit.shell_functions import missing_functions
from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.model.stored_scripts import unpack


class WithoutPytest(dict):
    """An environment that hides the variable which pytest sets before each test."""

    def items(self):
        return [item for item in super().items() if item[0] != "PYTEST_CURRENT_TEST"]


@pytest.fixture(autouse=True)
def login(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    variables = {"PATH": "/bin", "SSH_AUTH_SOCK": "/s", "LS_COLORS": "", "TERM": "xterm"}
    monkeypatch.setattr(os, "environ", WithoutPytest(variables))
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(_shell_differences, "_has_input", lambda: False)


def spec(command, **given):
    options = {"name": None, "gpus": 1, "priority": None, "preemptible": False, **given}
    document = command_document(shlex.split(command), options)
    apply_options(document, options | {"is_forced": True})
    add_caller_process(document, options)
    return spec_of(document)


def notes_for_script(tmp_path, text):
    (tmp_path / "run.sh").write_text(text)
    return list(shell_differences(spec("bash run.sh")))


@pytest.mark.parametrize("command", ["bash", "/bin/zsh -l", "python3", "ipython", "tmux", "htop"])
def test_a_program_that_needs_a_terminal_gets_a_hint(command):
    (note,) = shell_differences(spec(command))

    assert "Add --interactive" in note
    assert not list(shell_differences(spec(command, interactive=True)))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("read -p 'Go on? ' answer", "needs a keyboard"),
        ("docker run --rm -it image", "needs a keyboard"),
        ("cd data && sudo mount x", "cannot gain privileges"),
        ("git clone git@example.org:a/b", "ssh-agent"),
        ("torchrun --master_port=29501 a.py", "$MASTER_PORT"),
        ("export MASTER_PORT=12355", "$MASTER_PORT"),
        ("torchrun --rdzv-backend=c10d a.py", "$MASTER_PORT"),
        ("accelerate launch \\\n  a.py", "--main_process_port"),
        ("python -m sglang.launch_server --model-path m", "$ESNODE_JOB_PORT"),
        ("python -m http.server", "$ESNODE_JOB_PORT"),
        ("module load apptainer\nCUDA_VISIBLE_DEVICES=$g apptainer exec a", "all of the job's"),
    ],
)
def test_a_difference_in_a_script_is_named(tmp_path, text, expected):
    (note,) = notes_for_script(tmp_path, text)

    assert expected in note


@pytest.mark.parametrize(
    "text",
    [
        "# sudo apt install x\npython a.py 2>&1 && echo done",
        "for i in 1 2; do python a.py $i & done; wait",
        "pip install deepspeed uvicorn",
        "deepspeed --master_port $MASTER_PORT a.py",
        "vllm serve m \\\n  --port $ESNODE_JOB_PORT",
        "torchrun --standalone --nproc-per-node 2 a.py --report 1000 --export=2048",
        "while read line; do echo $line; done < list",
        "A=1 " * 50_000,
    ],
    ids=lambda text: text[:30],
)
def test_an_ordinary_script_gets_no_note(tmp_path, text):
    assert notes_for_script(tmp_path, text) == []


def test_the_submission_says_when_a_job_gets_a_private_directory():
    assert "runs in a private directory" in directory_note(spec("tool", private_defaults=True))
    assert directory_note(spec("tool", checkpoint="out")) == ""


def test_an_exported_function_gets_no_warning():
    os.environ |= {"BASH_FUNC_conda%%": "() { :; }"}

    assert not any(missing_functions(spec("bash -c 'conda activate vision'")))


@pytest.mark.parametrize(
    ("text", "is_warned"),
    [
        ("conda activate vision", True),
        ("cd x && micromamba activate vision", True),
        ("mamba activate vision", True),
        ("pyenv activate vision", True),
        ("workon vision", True),
        ("spack load cuda", True),
        ("module load cuda", False),
        ("source ~/.bashrc; conda activate vision", True),
        ("source ~/.bashrc; nvm use 20", False),
        ("source /opt/conda/etc/profile.d/conda.sh; conda activate vision", False),
        ("# cd x; conda activate vision", False),
        ("echo conda activate vision", False),
        ("conda run -n vision python a.py", False),
    ],
)
def test_a_function_of_the_interactive_shell_is_named_with_its_remedy(tmp_path, text, is_warned):
    os.environ |= {"HOME": str(tmp_path), "MODULEPATH": "/modules"}
    (tmp_path / ".bashrc").write_text(". nvm.sh\ncase $- in *i*) ;; *) return;; esac\n. conda.sh")
    (tmp_path / "run.sh").write_text(f"#!/bin/bash\n{text}")

    warnings = list(missing_functions(spec("bash run.sh")))

    assert ["(run.sh, line 2)" in warning for warning in warnings] == [True] * is_warned
    assert any(missing_functions(spec(f"bash -c '{text}'"))) is is_warned
    assert not any(missing_functions(spec("bash -i run.sh")))
    for warning in warnings:
        (tmp_path / "run.sh").write_text(f"{warning.split('`')[3]}\n{text}")
        assert not any(missing_functions(spec("bash run.sh")))


@pytest.mark.parametrize(
    ("command", "options", "expected"),
    [
        ("python a.py --config=a.yaml data.bin", {}, {"a.py", "a.yaml"}),
        ("python -m a 'my run.toml' --output-file old.json", {}, {"a.py", "my run.toml"}),
        ("bash run.sh", {}, {"run.sh", "a.py", "a.yaml"}),
        ("bash plain", {}, {"plain"}),
        ("sh -c 'cd sub && python b.py'", {}, {"sub/b.py"}),
        ("python b.py a.yaml", {"workdir": "sub"}, {"sub/b.py"}),
        ("tool pipe.json large.json", {}, set()),
    ],
)
def test_the_submission_records_the_files_that_the_job_reads(tmp_path, command, options, expected):
    (tmp_path / "sub").mkdir()
    for name in ("a.py", "a.yaml", "data.bin", "my run.toml", "old.json", "plain", "sub/b.py"):
        (tmp_path / name).touch()
    (tmp_path / "run.sh").write_text('python a.py -c "$HERE/a.yaml" >old.json')
    (tmp_path / "large.json").write_bytes(bytes(5 * 1024**2))
    os.mkfifo(tmp_path / "pipe.json")

    files = caller_process(dict(spec(command, **options).environment)).files

    assert files.keys() == {str(tmp_path / name) for name in expected}


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("python -u a.py --template b.py a.yaml", ["a.py"]),
        ("env A=1 torchrun --nproc-per-node 2 a.py", ["a.py"]),
        ("uv run python a.py", ["a.py"]),
        ("python -m a", ["a.py"]),
        ("python -m torch.distributed.run a.py", ["a.py"]),
        ("./plain a.py", ["plain"]),
        ("bash plain", ["plain"]),
        ("bash -lc 'python a.py | tee log; cd sub && python b.py'", ["a.py", "sub/b.py"]),
        ("bash -e -o pipefail -c 'python a.py\npython b.py'", ["a.py", "b.py"]),
        ("bash plain -c b.py", ["plain"]),
        # The job may write these.
        ("python -m black a.py", []),
        ("tool --output a.py", []),
        ("python -c pass a.py", []),
        ("sh -c 'python a.py > b.py && python b.py'", ["a.py"]),
        ("sh -c 'python a.py --out=b.py && python b.py'", ["a.py"]),
        ("sh -c 'git pull && python a.py'", []),
        # A sourced file may hold secrets.
        ("bash -c 'source plain && python a.py'", ["a.py"]),
        ("sh -c '. ./plain; python a.py'", ["a.py"]),
    ],
)
def test_the_scripts_that_the_command_runs_are_stored(tmp_path, command, expected):
    (tmp_path / "sub").mkdir()
    for name in ("a.py", "b.py", "a.yaml", "plain", "sub/b.py"):
        (tmp_path / name).write_text(f"#!/bin/sh\n# {name}")

    caller = caller_process(dict(spec(command).environment))

    stored = {path: unpack(text, caller.files[path]) for path, text in caller.scripts.items()}
    assert stored == {str(tmp_path / name): (tmp_path / name).read_bytes() for name in expected}


def test_the_entry_point_of_an_installed_package_is_not_stored(tmp_path):
    (tmp_path / "vllm").write_text("#!/bin/sh")
    assert run_scripts(["./vllm", "serve"]) == [str(tmp_path / "vllm")]

    (tmp_path / "python3").touch()

    assert run_scripts(["./vllm", "serve"]) == []


def test_a_large_script_is_not_stored_so_that_its_job_can_still_move(tmp_path):
    (tmp_path / "a.py").write_bytes(random.Random(0).randbytes(20_000))

    assert all(caller_process(dict(spec("python a.py").environment)).scripts.values())
    os.environ["LARGE"] = "x" * 20_000
    scripts = caller_process(dict(spec("python a.py").environment)).scripts
    assert scripts == {str(tmp_path / "a.py"): ""}


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(st.sampled_from(["sh ", "-c ", "-m ", "cd ", "python ", "a.py", *"~/ ';\n>="])))
def test_any_command_can_be_searched_for_scripts(tmp_path, parts):
    (tmp_path / "a.py").touch()
    text = "".join(parts)

    for command in ["sh", "-c", text], ["python", *text.split(" ")]:
        assert set(run_scripts(command)) <= {str(tmp_path / "a.py")}


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(st.sampled_from(["cd ", "a.yaml", "conda activate", *"~/$ '>\n\0\x1b"])))
def test_any_script_can_be_submitted(tmp_path, parts):
    (tmp_path / "run.sh").write_text("".join(parts) + " ~\0/a.yaml")

    assert all(map(str.isprintable, missing_functions(spec("bash run.sh"))))


@pytest.mark.parametrize(
    ("text", "nodes"),
    [
        ("shift; N=$1", "one"),
        ("shift 2\nN=$1", "several"),
        ("log() { echo $1; }\nN=$2", "one"),
        ("function log {\n  shift\n}\nN=$3", "several"),
        ("N=1\nwhile [ $1 ]; do N=$1; shift; done", "unknown"),
        ("N=1; if [ -e hosts ]; then N=2; fi", "unknown"),
        ("N=1; read -r N < count", "unknown"),
        ("[ -e hosts ] && shift; N=$1", "unknown"),
        ("choose() { N=$2; }; choose a 2", "unknown"),
    ],
)
def test_an_unknown_count_of_nodes_keeps_the_default_port_with_a_note(tmp_path, text, nodes):
    (tmp_path / "run.sh").write_text(f"{text}\ntorchrun --nnodes $N --node_rank 0 a.py")

    job = spec("bash run.sh name 1 2")

    assert caller_process(dict(job.environment)).has_several_nodes is (nodes != "one")
    assert ("may span several nodes" in " ".join(shell_differences(job))) is (nodes == "unknown")


def test_a_note_says_whether_tmux_runs_inside_the_job(tmp_path):
    inside = notes_for_script(tmp_path, "tmux has -t own || tmux new -ds own top")
    (outside,) = notes_for_script(tmp_path, "tmux send -t desk top Enter")

    assert inside == []
    assert "outside the job" in outside
