"""What the hook does to a Python that starts with it."""

import subprocess
import sys

import pytest

from esnode._instrument import hook_environment, install, read_status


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
