"""The directory, PATH and options that a submitted command gets."""

import pytest

from esnode.cli.job.options import apply_options, command_document
from esnode.workloads.runnable import named_paths, why_not_runnable
from esnode.workloads.spec_parser import spec_of


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "bin").mkdir()
    for name in ("train.py", "run", "out.txt", "bin/python", "bin/mytool"):
        (tmp_path / name).touch(0o755)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", "bin:/bin")


def spec(*command, **options):
    options = {"name": None, "gpus": None, "priority": None, "preemptible": False, **options}
    document = command_document(command, options)
    apply_options(document, options)
    return spec_of(document)


@pytest.mark.parametrize(
    "command",
    [
        ("python", "-u", "train.py"),
        ("python", "-m", "train"),
        ("./run",),
        ("bash", "run"),
        ("torchrun", "--nproc-per-node", "2", "train.py"),
        ("bash", "-lc", "date;python train.py>log"),
    ],
)
def test_a_local_script_runs_in_the_callers_directory_with_the_callers_path(tmp_path, command):
    job = spec(*command)
    assert (job.workdir, job.environment) == (str(tmp_path), (("PATH", f"{tmp_path}/bin:/bin"),))


@pytest.mark.parametrize(
    "command",
    [
        ("sleep", "9"),
        ("touch", "out.txt"),
        ("bash", "-c", "date > out.txt"),
        ("bash", "-c", "cd /opt && python train.py"),
        ("bash", "-c", "echo 'unbalanced"),
    ],
)
def test_other_commands_keep_their_private_directory_and_the_system_path(command):
    assert (spec(*command).workdir, spec(*command).environment) == (None, ())


def test_a_program_that_only_the_callers_path_has_is_found():
    assert why_not_runnable(spec("mytool"), ()) == ""


@pytest.mark.parametrize("missing", ["train.py", "bin/python"])
def test_a_node_needs_the_script_and_the_interpreter(tmp_path, missing):
    job = spec("python", "train.py")
    paths = named_paths(job)
    (tmp_path / missing).unlink()
    assert missing in why_not_runnable(job, paths)


def test_environment_values_stay_as_written(monkeypatch):
    monkeypatch.setenv("MINE", "010")
    job = spec("true", env=("A=x=3.10", "EMPTY=", "MINE"))
    assert dict(job.environment) == {"A": "x=3.10", "EMPTY": "", "MINE": "010"}


@pytest.mark.parametrize("option", [{"env": ("NOT_SET_ANYWHERE",)}, {"workdir": "missing"}])
def test_a_bad_option_is_named(option, capsys):
    with pytest.raises(SystemExit, match="2"):
        spec("true", **option)
    assert f"--{next(iter(option))}" in capsys.readouterr().err


def test_the_preemptible_flag_alone_is_enough():
    assert spec("sleep", "9", preemptible=True).may_run_again


@pytest.mark.parametrize(
    ("command", "workdir", "is_noted"),
    [
        ("python trian.py", None, True),
        ("python -u trian.py", None, True),
        ("./rnu", None, True),
        ("python train.py", "bin", True),
        ("python train.py --out new.py", None, False),
        ("python -m http.server", None, False),
        ("python /elsewhere/train.py", None, False),
        ("sleep 9", None, False),
    ],
)
def test_a_missing_relative_script_is_noted(capsys, command, workdir, is_noted):
    spec(*command.split(), workdir=workdir)
    assert ("does not exist in" in capsys.readouterr().err) is is_noted
