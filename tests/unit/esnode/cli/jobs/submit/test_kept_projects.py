"""What a submission keeps of real folders, and which nodes may then run the job."""

import os
import shutil
import subprocess
from types import SimpleNamespace

import pytest

from esnode.cli.jobs.submit.caller_process import add_caller_process
from esnode.cli.jobs.submit.kept_projects import Draft, with_kept_projects
from esnode.cli.jobs.submit.summary import summary_line
from esnode.jobs.model.caller import caller_process
from esnode.jobs.model.project import project_of
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.process.runnable import needed_marker
from esnode.jobs.project.start import SubmittedFiles, restore_files
from esnode.jobs.project.store import read_job_list
from tests.support.builders.projects import commit_all, write_files

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="needs git")
TRAIN = ("python", "train.py")
SERVER = {"adapter": "engine", "engine": {"kind": "vllm", "url": "http://127.0.0.1:8000"}}


def submit(folder, *command, options=None, **fields):
    document = {"name": "a", "command": list(command), "workdir": str(folder), **fields}
    document["environment"] = {}
    files = add_caller_process(document, options or {})
    draft = Draft(spec_of(document), None if options else files)
    (spec,), _ = with_kept_projects([draft], SimpleNamespace(shown="agent"))
    return spec


def project_in(spec):
    return project_of(caller_process(dict(spec.environment)).project)


def kept(folder, *command):
    spec = submit(folder, *command)
    project = project_in(spec)
    if project is None or not project.keeps_files(caller_process(dict(spec.environment)).files):
        return set()
    return set(read_job_list(project.marker, "job")[0])


@pytest.fixture
def repository(tmp_path):
    folder = tmp_path / "project"
    names = ["train.py", "config.yaml", "src/net/train.py", "src/tool/__main__.py"]
    write_files(folder, dict.fromkeys(names, "") | {".gitignore": "secret.*\n/lib-ignored"})
    commit_all(folder)
    return folder


@pytest.fixture
def other(tmp_path):
    write_files(tmp_path / "other", {"tool.py": "", "settings.yaml": ""})
    commit_all(tmp_path / "other")
    return tmp_path / "other"


def test_a_new_folder_keeps_the_modules_beside_its_script_unless_git_ignores_them(repository):
    new = {"lib/train.py", "lib/model.py", "lib/net/__init__.py"}
    write_files(repository, dict.fromkeys([*new, "lib/secret.py", "out/copy.py"], ""))

    names = kept(repository, "python", "lib/train.py")

    assert {name for name in names if name.startswith(("lib", "out"))} == new


@pytest.mark.parametrize("name", ["lib", "lib-ignored"])
@pytest.mark.parametrize("is_in_git", [True, False])
def test_a_clone_inside_the_folder_is_kept_by_its_own_git(repository, name, is_in_git):
    tracked = ["train.py", "models/vgg.py", "conf/a.yaml"]
    write_files(repository / name, dict.fromkeys(tracked, "") | {".gitignore": "secret.*"})
    commit_all(repository / name)
    write_files(repository / name, {"conf/secret.yaml": ""})
    if not is_in_git:
        shutil.rmtree(repository / ".git")

    names = kept(repository, "python", f"{name}/train.py")

    assert {one for one in names if one.startswith("lib")} == {f"{name}/{one}" for one in tracked}


@pytest.mark.parametrize(
    ("command", "is_kept"),
    [
        ("python -m net.train", True),
        ("python -um tool --fast", True),
        ("uv run python -m net.train", True),
        ("python -m torch.distributed.run --nproc-per-node 2 -m net.train", True),
        ("python -m et.train", False),
        ("python -m jupyter lab", False),
        ("python -m jupyter -m net.train", False),
    ],
)
def test_a_tracked_module_outside_the_jobs_directory_keeps_the_project(
    repository, command, is_kept
):
    assert ("config.yaml" in kept(repository, *command.split())) is is_kept


@pytest.mark.parametrize("line", ["curl -d @counter $URL", "jq . counter", "true --count=counter"])
def test_a_tracked_file_that_jobs_may_write_is_not_kept_for_a_mention_in_a_script(tmp_path, line):
    write_files(tmp_path, {"train.py": "", "counter": "", "run.sh": f"python train.py\n{line}"})
    commit_all(tmp_path)

    assert kept(tmp_path, "bash", "run.sh") == {"train.py", "run.sh"}


@pytest.mark.parametrize(
    ("command", "is_kept"),
    [
        (["python", "train.py", "experiment=mine"], True),
        (["python", "train.py", "tags=a;b"], True),
        (["bash", "-c", "cd . && python train.py experiment=mine 2>&1 | tee log"], True),
        (["sh", "run.sh", "configs/mine.yaml"], True),
        (["sh", "run.sh"], False),
        (["./run"], False),
        (["sh", "-c", "python generate.py; python train.py"], False),
        (["sh", "-c", "python generate.py\npython train.py"], False),
        (["sh", "-c", "python generate.py | cat && python train.py"], False),
        (["sh", "-c", "python generate.py & python train.py"], False),
        (["sh", "-c", "(python generate.py || true) && python train.py"], False),
    ],
)
def test_untracked_configuration_is_kept_unless_a_shell_could_hide_a_refused_write(
    tmp_path, command, is_kept
):
    scripts = dict.fromkeys(["run.sh", "run"], "#!/bin/sh\npython train.py")
    write_files(tmp_path, {"train.py": "", "generate.py": "", "configs/base.yaml": "", **scripts})
    commit_all(tmp_path)
    write_files(tmp_path, {"configs/mine.yaml": ""})

    names = kept(tmp_path, *command)

    assert {"train.py", "configs/base.yaml"} <= names
    assert ("configs/mine.yaml" in names) is is_kept


def test_a_tracked_file_of_arguments_is_kept(tmp_path):
    write_files(tmp_path, {"train.py": "", "args.txt": ""})
    commit_all(tmp_path)
    write_files(tmp_path, {"untracked": ""})

    assert kept(tmp_path, *TRAIN, "@args.txt", "@untracked") == {"train.py", "args.txt"}


def test_a_start_names_the_edited_files_that_are_not_kept(tmp_path):
    edited = ["prompt.txt", "data/large.csv", "untracked.txt"]
    tracked = {"train.py": "", "prompt.txt": "a", "same.txt": "a", "data/large.csv": "a" * 10**5}
    write_files(tmp_path, tracked)
    commit_all(tmp_path)
    write_files(tmp_path, {"untracked.txt": "a", "output.txt": "a"})
    caller = caller_process(dict(submit(tmp_path, *TRAIN, "@untracked.txt").environment))
    submitted = SubmittedFiles("job", caller.files, caller.scripts, caller.project)
    write_files(tmp_path, dict.fromkeys([*edited, "output.txt"], "b") | {"same.txt": "a"})

    report = restore_files(submitted, SimpleNamespace(is_root=True))

    assert sorted(report.changed) == sorted(str(tmp_path / name) for name in edited)
    assert "prompt.txt" in report.notes[-1]


def test_an_empty_git_folder_above_is_no_repository(tmp_path):
    (tmp_path / ".git").mkdir()
    write_files(tmp_path / "project", {"train.py": "", "model.py": ""})

    assert kept(tmp_path / "project", *TRAIN) == {"train.py", "model.py"}


@pytest.mark.parametrize(
    ("command", "fields", "is_needed"),
    [
        (["python", "-m", "unittest"], {}, True),
        (["python", "-c", "import net.train"], {}, True),
        (["sh", "-c", "A=1 python3 -c 'import net.train'"], {}, True),
        (["bash"], {"interactive": True}, True),
        (["bash"], {"interactive": True, "placement": {"nodes": ["n2"]}}, False),
        (["docker", "run", "-it", "image"], {"interactive": True}, False),
        (["python", "-m", "http.server"], SERVER, False),
        (["python", "-m", "jupyter"], {}, False),
        (["nvidia-smi", "-c", "0"], {}, False),
    ],
)
def test_a_job_that_may_import_from_its_repository_needs_the_marker(
    repository, command, fields, is_needed
):
    assert bool(needed_marker(submit(repository, *command, **fields))) is is_needed
    assert not needed_marker(submit(repository, *command, options={"live_files": True}, **fields))


def test_outside_git_such_a_job_leaves_its_folder_alone(tmp_path):
    write_files(tmp_path, {"train.py": ""})

    specs = submit(tmp_path, "bash", interactive=True), submit(tmp_path, "python", "-m", "unittest")

    assert ([*map(needed_marker, specs)], os.listdir(tmp_path)) == (["", ""], ["train.py"])


@pytest.mark.parametrize(
    ("code", "is_kept"),
    [
        ("sed -i 's|a|b|; s/c$/d/' OTHER/settings.yaml", True),
        ("sed -i -e 's/a/b/' -e 's/.*//' ../other/settings.yaml 2>/dev/null", True),
        ("sed -i s/a/b/ OTHER/run-$1.yaml", True),
        ("git -C OTHER pull", True),
        ("git -C ../other checkout main", True),
        ("sed -i s/a/b/ OTHER/settings.yaml config.yaml", False),
        ("sed -i --expression=s/a/b/ config.yaml OTHER/settings.yaml", False),
        ('sed -i s/a/b/ "$CONFIG"', False),
        ("sed -i s/a/b/ src/*/*.py", False),
        ("sed -i s/a/b/ $(ls *.yaml)", False),
        ("cd src/net; sed -i s/a/b/ ../../config.yaml", False),
        ("git -C src/tool pull", False),
        ("git -C $REPOSITORY pull", False),
        ("git -C OTHER pull; git pull", False),
    ],
)
@pytest.mark.parametrize("is_inline", [True, False])
def test_only_a_change_of_the_project_itself_switches_the_keeping_off(
    repository, other, code, is_kept, is_inline
):
    code = f"{code.replace('OTHER', str(other))} && python train.py"
    write_files(repository, {"run.sh": code})

    names = kept(repository, *(("sh", "-c", code) if is_inline else ("sh", "run.sh")))

    assert ("config.yaml" in names) is is_kept


def test_a_script_of_the_pulled_repository_is_not_stored(repository, other):
    spec = submit(repository, "sh", "-c", f"git -C {other} pull && python {other}/tool.py")

    assert caller_process(dict(spec.environment)).scripts == {}


MAKEFILE = """\
.PHONY: update train fresh again
# Run `make update` first.
PYTHON := python
update:
\tgit pull
train: config.yaml
\t$(PYTHON) train.py
fresh: update \\
    train
again:
\t$(MAKE) fresh
"""


@pytest.mark.parametrize(
    ("command", "is_kept"),
    [
        (["make", "train"], True),
        (["make", "-j", "2", "train", "RATE=1"], True),
        (["make"], False),
        (["make", "fresh"], False),
        (["make", "again"], False),
        (["sh", "-c", "make train && make"], False),
        (["sh", "-c", "make train $MORE"], False),
    ],
)
def test_only_the_recipes_that_make_can_reach_count(repository, command, is_kept):
    write_files(repository, {"Makefile": MAKEFILE})

    assert ("config.yaml" in kept(repository, *command)) is is_kept


def test_outside_git_the_files_of_unused_recipes_are_kept_too(tmp_path):
    makefile = "train:\n\tpython -m train\nplot:\n\tpython plot.py\n"
    write_files(tmp_path, {"Makefile": makefile, "train.py": "", "plot.py": ""})

    assert "train.py" in kept(tmp_path, "make", "train")


def test_a_path_that_no_file_can_have_counts_as_unknown(repository):
    write_files(repository, {"run.sh": "git -C ~a\0b pull; sed -i s/a/b/ a\0b"})

    assert kept(repository, "sh", "run.sh") == set()


def test_the_commit_is_recorded_if_there_is_one(repository, tmp_path):
    head = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=repository, text=True)
    write_files(tmp_path / "new", {"train.py": ""})
    subprocess.run("git init -q && git add .", shell=True, cwd=tmp_path / "new", check=True)

    projects = [project_in(submit(folder, *TRAIN)) for folder in (repository, tmp_path / "new")]

    assert [(one.commit, one.files_count) for one in projects] == [(head.strip(), 4), ("", 1)]


def test_a_model_server_starts_without_a_tracked_file(repository):
    specs = submit(repository, *TRAIN), submit(repository, *TRAIN, **SERVER)

    assert [project_in(spec).needs_tracked_files for spec in specs] == [True, False]


PRESENT = "reads its files as they are when it runs"
FIRST_START = "takes its files as they are at its first start, except its script, because"


@pytest.mark.parametrize(
    ("command", "fields", "answer", "expected"),
    [
        (TRAIN, {}, {"is_agent_root": True}, "keeps 4 files as submitted"),
        (TRAIN, {}, {"is_agent_root": False}, f"{FIRST_START} the agent is not root"),
        (TRAIN, {"after": ["0" * 26]}, {}, f"{FIRST_START} it waits for other jobs"),
        (TRAIN, {}, {"files_warning": "the agent cannot mount"}, PRESENT),
        (TRAIN, {"options": {"live_files": True}}, {}, PRESENT),
        (("python", "-m", "unittest"), {}, {}, PRESENT),
        (("sh", "-c", "python train.py; git pull"), {}, {}, f"{PRESENT}, except its script"),
    ],
)
def test_the_summary_says_which_files_the_job_gets(repository, command, fields, answer, expected):
    line = summary_line(submit(repository, *command, **fields), answer, has_chosen_gpus=True)

    assert line.endswith(f", and {expected}")
