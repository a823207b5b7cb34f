"""Tests what changes in a Python process that starts with esnode's training hook loaded.

The hook is the code that saves and resumes a training process.
"""

import subprocess
import sys

import pytest

from esnode.jobs.hook.esnode_hook.environment import hook_environment
from esnode.jobs.hook.installation import install
from esnode.jobs.hook.status import read_status


@pytest.fixture
def run_python(tmp_path):
    install(tmp_path / "hook")
    (tmp_path / "own").mkdir()
    variables = hook_environment(
        hook_folder=tmp_path / "hook",
        checkpoint_folder=str(tmp_path / "out"),
        job_id="job1",
        attempt=1,
        request_file=None,
        python_path=str(tmp_path / "own"),
    )

    def run(program):
        command = [sys.executable, "-c", program]
        return subprocess.run(command, env=variables, capture_output=True, text=True, check=True)

    return run


def write_package(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def test_existing_sitecustomize_still_runs(tmp_path, run_python):
    (tmp_path / "own" / "sitecustomize.py").write_text("print('own'); VALUE = 7")

    done = run_python(
        "import sitecustomize as s, sys; print(s.VALUE, 'esnode_hook' in sys.modules)"
    )

    assert (done.stdout, done.stderr) == ("own\n7 True\n", "")


def test_hook_imports_no_framework_and_starts_no_thread(tmp_path, run_python):
    names = ("torch", "transformers", "lightning", "pytorch_lightning")
    write_package(tmp_path / "own", {f"{name}/__init__.py": "print(__name__)" for name in names})

    done = run_python("import threading; print(threading.active_count())")

    assert (done.stdout, done.stderr) == ("1\n", "")
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize(
    ("program", "is_noticed"),
    [
        ("import library", False),
        ("import random, library, library.part", False),
        ("import library, random; random.seed(0); random.random()", False),
        ("import random; random.setstate(random.Random(1).getstate())", False),
        ("import library, random; random.random()", True),
        ("import random; random.random(); import library; random.seed(0)", True),
        ("import library; library.draw()", True),
        ("import own_data", True),
    ],
)
def test_only_draws_during_a_library_s_import_are_ignored(
    tmp_path, run_python, program, is_noticed
):
    drawing = "from random import random as draw; draw()"
    libraries = tmp_path / "site-packages"
    write_package(libraries, {"library/__init__.py": drawing, "library/part.py": drawing})
    write_package(tmp_path / "own", {"own_data.py": f"{drawing}; import library"})

    done = run_python(
        f"import sys; sys.path.append({str(libraries)!r}); {program}; "
        "print(sys.modules['esnode_hook.python_random'].was_used_unseeded())"
    )

    assert (done.stdout, done.stderr) == (f"{is_noticed}\n", "")


def test_list_from_a_set_of_strings_has_the_same_order_in_every_attempt(run_python):
    program = "print(list({f'label{number}' for number in range(50)}))"

    assert run_python(program).stdout == run_python(program).stdout


@pytest.mark.parametrize(
    ("folder", "own", "expected"), [("/out", "random", "random"), (None, None, None)]
)
def test_hash_seed_is_left_alone_if_it_is_set_or_nothing_resumes(folder, own, expected):
    variables = hook_environment(
        hook_folder="/hook",
        checkpoint_folder=folder,
        job_id="job1",
        attempt=1,
        request_file=None,
        python_path=None,
        hash_seed=own,
        sets_hash_seed=True,
    )

    assert variables.get("PYTHONHASHSEED") == expected


@pytest.mark.parametrize(
    ("package", "version", "reason"),
    [
        ("transformers", "4.30.2", "transformers 4.30.2 is not supported; use 4.49 to 5.x"),
        ("transformers", "5.99.0", "transformers 5.99.0 lacks TrainerCallback"),
        ("pytorch_lightning", "1.9.5", "pytorch_lightning 1.9.5 is not supported; use 2.2 to 2.x"),
        ("pytorch_lightning", "2.99.0", "pytorch_lightning 2.99.0 lacks Trainer._run"),
    ],
)
def test_hook_stands_aside_for_a_framework_that_it_cannot_handle(
    tmp_path, run_python, package, version, reason
):
    module, method = (
        ("trainer", "train") if package == "transformers" else ("trainer/trainer", "fit")
    )
    files = {
        f"{package}/__init__.py": f"__version__ = {version!r}",
        f"{package}/{module}.py": f"class Trainer:\n def {method}(self, value): return value",
    }
    write_package(tmp_path / "own", files)

    name = f"{package}.{module.replace('/', '.')}"
    done = run_python(f"from {name} import Trainer; print(Trainer().{method}(7))")

    status = read_status(tmp_path / "out", "job1")
    assert done.stdout == "7\n"
    assert (status.state, status.reason) == ("unsupported", reason)
