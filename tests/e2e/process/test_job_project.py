"""A job gets its project's code and configuration as they were submitted."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.support.builders.projects import commit_all, write_files
from tests.support.harness.agent.agents import eventually, needs_root, run_esnode, wait_until
from tests.support.harness.jobs.migration_racks import MovingRack
from tests.support.harness.jobs.submitting_user import HERE, THERE, User

pytestmark = [
    pytest.mark.process,
    pytest.mark.xdist_group("project"),
    pytest.mark.skipif(not shutil.which("git"), reason="needs git"),
]

TRAIN = ("--", sys.executable, "train.py")
FILES = {
    "train.py": "import model\nprint(model.SIZE, open('config.yaml').read(), open('a.csv').read())",
    "model.py": "SIZE = 1",
    "config.yaml": "old",
    "a.csv": "old",
}
NEXT_EXPERIMENT = {
    "train.py": f"{FILES['train.py']}\n",
    "model.py": "SIZE = 2",
    "config.yaml": "new",
}


@pytest.fixture(scope="module")
def rack(tmp_path_factory):
    with ExitStack() as stack:
        made = MovingRack(tmp_path_factory.mktemp("rack"), stack)
        made.names = (HERE, THERE)
        made.form()
        yield made


@pytest.fixture
def user(rack, tmp_path):
    write_files(tmp_path, FILES)
    commit_all(tmp_path)
    yield User(rack, tmp_path)
    (tmp_path / "go").touch()


@pytest.fixture
def busy(user):
    """A job that holds this node's GPUs until the file `go` exists."""
    job, _ = user.submit("--gpus=2", "--", "sh", "-c", user.wait_for_go)
    user.wait_for(job, "running")
    return job


def last_line(user, job):
    return user.final_log(job).splitlines()[-1]


def markers(folder):
    (store,) = folder.glob(".git/.esnode-*")
    return {path for path in store.glob("*-*") if "." not in path.name}


def test_code_and_configuration_are_as_submitted_and_data_is_not(user, busy, tmp_path):
    kept, _ = user.submit("--gpus=1", *TRAIN)
    live, _ = user.submit("--gpus=1", "--live-files", *TRAIN)
    write_files(tmp_path, NEXT_EXPERIMENT | {"a.csv": "new"})
    (tmp_path / "go").touch()

    assert (last_line(user, kept), last_line(user, live)) == ("1 old new", "2 new new")
    assert (tmp_path / "config.yaml").read_text() == "new"


def test_a_job_whose_files_are_unchanged_gets_no_namespace(user, tmp_path):
    write_files(tmp_path, {"run.sh": "readlink /proc/self/ns/mnt; echo written >> config.yaml"})
    write_files(tmp_path, {"outer.py": "import os; os.system('sh run.sh')"})

    job, _ = user.submit("--", sys.executable, "outer.py")

    namespace, warning = user.final_log(job).splitlines()
    assert namespace == os.readlink("/proc/self/ns/mnt")
    assert f"'{tmp_path}/config.yaml' changed while the job ran" in warning
    assert (tmp_path / "config.yaml").read_text() == "oldwritten\n"


def shown(user, job):
    return json.loads(user.job("show", "--json", job).stdout)


def git(folder, *words):
    return subprocess.check_output(["git", *words], cwd=folder, text=True).strip()


@needs_root
def test_a_sweep_is_held_without_a_tracked_file_and_then_runs_as_submitted(user, busy, tmp_path):
    jobs = []
    for value in "ab":
        write_files(tmp_path, {"config.yaml": value})
        jobs.append(user.submit("--gpus=1", *TRAIN)[0])
    (tmp_path / "model").mkdir()
    git(tmp_path, "mv", "model.py", "model/__init__.py")
    (tmp_path / "go").touch()
    for job in jobs:
        user.wait_for(job, "stopped")
        assert f"missing or unreadable: '{tmp_path}/model.py'" in shown(user, job)["reason"]
    git(tmp_path, "reset", "--hard")

    assert not user.job("resume", "--restart", *jobs).stderr
    assert [last_line(user, job) for job in jobs] == ["1 a old", "1 b old"]


@needs_root
def test_a_held_job_takes_and_names_the_present_files_if_the_file_is_not_back(user, busy, tmp_path):
    job, _ = user.submit("--gpus=1", *TRAIN)
    (tmp_path / "model.py").unlink()
    write_files(tmp_path, {"model/__init__.py": "SIZE = 2", "config.yaml": "new", "go": ""})
    commit_all(tmp_path)
    user.wait_for(job, "stopped")
    assert shown(user, job)["submitted_commit"] == git(tmp_path, "rev-parse", "HEAD~")
    assert "code and configuration are kept as submitted" in user.job("show", job).stdout

    done = user.job("resume", job)

    assert f"present version of {tmp_path}/config.yaml, {tmp_path}/model.py" in done.stderr
    assert last_line(user, job) == "2 new old"
    assert git(tmp_path, "rev-parse", "HEAD") in user.job("show", job).stdout


def test_neither_an_untracked_file_nor_a_predecessors_deletion_holds_a_job(user, busy, tmp_path):
    write_files(tmp_path, {"scratch.py": ""})
    plain, _ = user.submit("--gpus=1", *TRAIN)
    (tmp_path / "scratch.py").unlink()
    (tmp_path / "go").touch()
    assert last_line(user, plain) == "1 old old"

    write_files(tmp_path, {"run.sh": "test -e began || { touch began; sleep 600; }; echo again"})
    first, _ = user.submit("--", "sh", "-c", "until [ -e now ]; do sleep 0.2; done; rm model.py")
    job, _ = user.submit(f"--after={first}", "--time=3s", "--preemptible", "--", "sh", "run.sh")
    (tmp_path / "now").touch()
    user.wait_for(job, "stopped")
    user.job("resume", job)
    assert last_line(user, job) == "again"


@needs_root
@pytest.mark.parametrize(
    ("link", "targets", "read"),
    [
        ("now.yaml", ("a/x.yaml", "b/x.yaml"), "now.yaml"),
        ("now", ("a", "b"), "now/x.yaml"),
    ],
)
def test_a_link_that_points_elsewhere_holds_the_job(user, busy, tmp_path, link, targets, read):
    write_files(tmp_path, {"a/x.yaml": "a", "b/x.yaml": "b", "run.sh": 'cat "$@"; echo'})
    (tmp_path / link).symlink_to(targets[0])
    commit_all(tmp_path)
    job, _ = user.submit("--gpus=1", "--", "sh", "run.sh", read, "b/x.yaml")
    subprocess.run(["ln", "-sfn", targets[1], link], cwd=tmp_path, check=True)
    (tmp_path / "go").touch()

    user.wait_for(job, "stopped")

    assert f"the link target of '{tmp_path}/{read}' has changed" in shown(user, job)["reason"]
    subprocess.run(["ln", "-sfn", targets[0], link], cwd=tmp_path, check=True)
    write_files(tmp_path, {"a/x.yaml": "edited"})
    user.job("resume", job)
    assert last_line(user, job) == "ab"


@needs_root
@pytest.mark.parametrize("is_relinked", [False, True])
def test_a_linked_folder_that_only_the_program_names_is_kept(user, busy, tmp_path, is_relinked):
    files = {"a/x.yaml": "a", "b/x.yaml": "b", "train.py": "print(open('now/x.yaml').read())"}
    write_files(tmp_path, files)
    (tmp_path / "now").symlink_to("a")
    commit_all(tmp_path)
    job, _ = user.submit("--gpus=1", *TRAIN)
    write_files(tmp_path, {"a/x.yaml": "edited"})
    if is_relinked:
        subprocess.run(["ln", "-sfn", "b", "now"], cwd=tmp_path, check=True)
    (tmp_path / "go").touch()

    if is_relinked:
        user.wait_for(job, "stopped")
        assert f"link target of '{tmp_path}/now/x.yaml' has changed" in shown(user, job)["reason"]
    else:
        assert last_line(user, job) == "a"


@needs_root
@pytest.mark.parametrize("has_prefix", [False, True])
def test_versions_of_one_size_and_second_do_not_share_bytecode(user, busy, tmp_path, has_prefix):
    user.variables["PYTHONDONTWRITEBYTECODE"] = ""
    options = ["--env=PYTHONPYCACHEPREFIX=cache"] if has_prefix else []
    jobs = []
    for size in "1", "2", "3":
        write_files(tmp_path, {"model.py": f"SIZE = {size}"})
        os.utime(tmp_path / "model.py", (1e9, 1e9))  # as on a file server whose clock is off
        jobs.append(user.submit("--gpus=2", *options, *TRAIN)[0])
    (tmp_path / "go").touch()

    assert [last_line(user, job)[0] for job in jobs] == ["1", "2", "3"]


@needs_root
@pytest.mark.parametrize(
    ("edit", "is_seen"), [("sed -i s/new/newest/ config.yaml", True), ("echo >config.yaml", False)]
)
def test_an_edit_is_named_only_if_it_reaches_the_running_job(
    rack, user, busy, tmp_path, edit, is_seen
):
    code = "touch began; until [ -e now ]; do sleep 0.2; done; cat config.yaml; echo"
    write_files(tmp_path, {"run.sh": code})
    job, _ = user.submit("--gpus=1", "--", "sh", "run.sh")
    write_files(tmp_path, {"config.yaml": "new", "go": ""})
    wait_until((tmp_path / "began").exists, seconds=60, why="the start")
    subprocess.run(f"{edit}; touch now", shell=True, cwd=tmp_path, check=True)

    log, document = user.final_log(job), shown(user, job)

    assert log.splitlines()[1] == ("newest" if is_seen else "old")
    assert ("config.yaml' changed while the job ran" in log) is is_seen
    assert ("; 'config.yaml' changed while the job ran" in document["reason"]) is is_seen
    assert document["changed_files"] == [str(tmp_path / "config.yaml")] * is_seen
    listed = rack.job(HERE, job)["reason"]  # other users can read this
    assert listed.endswith("code 0; submitted files changed while the job ran") is is_seen


def test_a_write_to_a_mounted_file_fails_instead_of_being_lost(user, busy, tmp_path):
    write_files(tmp_path, {"train.py": "open('config.yaml', 'w')"})
    job, _ = user.submit("--gpus=1", *TRAIN)
    write_files(tmp_path, NEXT_EXPERIMENT)
    (tmp_path / "go").touch()

    user.wait_for(job, "failed")

    assert "Read-only file system: 'config.yaml'" in user.job("logs", job).stdout


def write_untracked_configuration(folder, files):
    write_files(folder, {"configs/base.yaml": "base", **files})
    commit_all(folder)
    write_files(folder, {"configs/run.yaml": "0"})


@needs_root
def test_a_program_gets_untracked_configuration_as_submitted(user, busy, tmp_path):
    write_untracked_configuration(tmp_path, {"train.py": "print(open('configs/run.yaml').read())"})
    job, _ = user.submit("--gpus=1", *TRAIN)
    write_files(tmp_path, {"configs/run.yaml": "next", "go": ""})

    assert last_line(user, job) == "0"


@pytest.mark.parametrize(
    "count",
    [
        'echo $(($(cat $FILE) + 1)) > "$FILE"',
        'echo $(($(cat $FILE) + 1)) > new; mv new "$FILE"',
        f'{sys.executable} count.py "$FILE"',
    ],
    ids=["redirection", "rename", "python"],
)
def test_each_job_of_a_shell_script_can_rewrite_untracked_configuration(
    user, busy, tmp_path, count
):
    script = f"NAME=run; FILE=configs/$NAME.yaml\n{count}\necho got $(cat $FILE)"
    program = "import pathlib, sys\npath = pathlib.Path(sys.argv[1])\n"
    program += "path.write_text(str(int(path.read_text()) + 1))"
    write_untracked_configuration(tmp_path, {"run.sh": script, "count.py": program})
    submitted = user.job("submit", f"--node={HERE}", "--gpus=2", "--", "sh", "run.sh")
    first = submitted.stdout.split()[1]
    second, _ = user.submit("--gpus=2", "--", "sh", "run.sh")
    (tmp_path / "go").touch()

    assert "not kept, because shell code may generate it: configs/run.yaml" in submitted.stderr
    assert (last_line(user, first), last_line(user, second)) == ("got 1", "got 2")
    assert shown(user, second)["changed_files"] == [f"{tmp_path}/configs/run.yaml"]
    assert "resume" not in user.job("cancel", "--delete-files", second).stderr


def test_a_successor_takes_what_its_predecessor_wrote_unless_its_script_changed(
    user, busy, tmp_path
):
    write_files(tmp_path, {"other.py": "print('submitted')"})
    takes, _ = user.submit(f"--after={busy}", *TRAIN)
    held, _ = user.submit(f"--after={busy}", "--", sys.executable, "other.py")
    write_files(tmp_path, {"config.yaml": "tuned", "other.py": "print('generated')"})
    (tmp_path / "go").touch()

    assert last_line(user, takes) == "1 tuned old"
    changed = json.loads(user.job("show", "--json", takes).stdout)["changed_files"]
    assert changed == [str(tmp_path / "config.yaml"), str(tmp_path / "other.py")]
    user.wait_for(held, "stopped")
    assert "whether you or a predecessor wrote" in user.job("show", held).stdout
    user.job("resume", held)
    assert last_line(user, held) == "generated"


def test_a_command_that_changes_its_project_keeps_only_its_scripts(user, tmp_path):
    write_files(tmp_path, {"run.sh": "echo $1 > config.yaml"})

    done = user.job("submit", "--", "sh", "run.sh", "1")

    assert "only the command's scripts are kept as submitted, because the command" in done.stderr


def test_a_sweep_is_recorded_once_and_so_is_its_resume(user, busy, tmp_path):
    configs = {f"{number}.json": f"submitted {number}" for number in range(3)}
    lines = "".join(f"sh show.sh {name}\n" for name in configs)
    write_files(tmp_path, configs | {"runs.txt": lines, "show.sh": "cat $1; echo; test -e fixed"})
    options = ("--name=sweep", "--gpus=1", f"--node={HERE}", "--parsable")
    jobs = user.job("submit", *options, "--each=runs.txt").stdout.split()
    write_files(tmp_path, dict.fromkeys(configs, "edited") | {"show.sh": "cat $1; echo # edited"})
    (tmp_path / "go").touch()
    for number, job in enumerate(jobs):
        user.wait_for(job, "failed")
        assert f"submitted {number}\n" in user.job("logs", job).stdout
    assert len(markers(tmp_path)) == 1

    done = user.job("resume", "--restart", *jobs)

    assert len(markers(tmp_path)) == 2
    assert f"takes the present version of {tmp_path}/show.sh, {tmp_path}/0.json" in done.stderr
    assert [last_line(user, job) for job in jobs] == ["edited"] * 3


def test_a_job_keeps_its_files_when_it_is_resumed_after_its_time_limit(user, tmp_path):
    script = "cat config.yaml; echo; [ -e began ] || { touch began; sleep 600; }"
    write_files(tmp_path, {"run.sh": script})
    job, _ = user.submit("--time=3s", "--preemptible", "--", "sh", "run.sh")
    user.wait_for(job, "stopped")
    write_files(tmp_path, NEXT_EXPERIMENT)

    assert not user.job("resume", job).stderr
    assert last_line(user, job) == "old"


def test_a_resume_that_cannot_store_the_project_says_so_and_runs_the_fix(user, tmp_path):
    write_files(tmp_path, {"model.py": "SIZE = 1 / 0"})
    job, _ = user.submit(*TRAIN)
    user.wait_for(job, "failed")
    (marker,) = markers(tmp_path)
    write_files(tmp_path, NEXT_EXPERIMENT)
    (tmp_path / ".git/config").write_text("[broken")

    done = user.job("resume", "--restart", job)

    assert "keeps only its scripts, because the project cannot be stored: git" in done.stderr
    assert last_line(user, job) == "2 new old"
    assert markers(tmp_path) == {marker}


def test_a_later_resume_stores_the_project_that_an_earlier_one_could_not(user, tmp_path):
    write_files(tmp_path, {"model.py": "SIZE = 1 / 0"})
    job, _ = user.submit(*TRAIN)
    user.wait_for(job, "failed")
    git_config = (tmp_path / ".git/config").read_text()
    (tmp_path / ".git/config").write_text("[broken")
    for _ in range(2):
        assert "keeps only its scripts" in user.job("resume", "--restart", job).stderr
        user.wait_for(job, "failed")
    (tmp_path / ".git/config").write_text(git_config)
    write_files(tmp_path, {"model.py": "SIZE = 2"})

    done = user.job("resume", "--restart", job)

    assert done.stderr == f"note: the resume takes the present version of {tmp_path}/model.py\n"
    assert last_line(user, job) == "2 old old"


def test_a_submission_prunes_old_markers_except_those_of_resumable_jobs(user, tmp_path):
    user.wait_for(user.submit(*TRAIN)[0], "succeeded")
    (of_finished,) = markers(tmp_path)
    user.wait_for(user.submit(*TRAIN)[0], "succeeded")
    write_files(tmp_path, {"model.py": "SIZE = 1 / 0"})
    finished = markers(tmp_path)
    user.wait_for(user.submit(*TRAIN)[0], "failed")
    (of_failed,) = markers(tmp_path) - finished
    for path in of_finished.parent.iterdir():
        os.utime(path, (0, 0))

    user.submit(*TRAIN)

    assert (of_failed.exists(), finished & markers(tmp_path)) == (True, set())


@pytest.mark.slow
def test_a_running_job_does_not_move_if_it_would_then_lack_a_file(rack, user, tmp_path):
    write_files(tmp_path, {"run.sh": f"echo started; {user.wait_for_go}"})
    job, _ = user.submit("--preemptible", "--", "sh", "run.sh", node=f"{HERE},{THERE}")
    wait_until(lambda: "started" in user.job("logs", job).stdout, seconds=60, why="the start")
    (target,) = (name for name in rack.names if rack.job(name, job).get("state") != "running")
    (tmp_path / "model.py").rename(tmp_path / "net.py")

    def is_refused():
        state = f"--state-dir={rack.state_dir(HERE)}"
        done = run_esnode(tmp_path, state, "migrate", job, "--to", target)
        assert "one of its submitted files was deleted" in done.stderr

    eventually(is_refused)
    (tmp_path / "net.py").rename(tmp_path / "model.py")
    eventually(lambda: user.job("migrate", job, "--to", target))


@needs_root
@pytest.mark.slow
def test_a_drain_waits_for_a_job_that_could_not_start_again(rack, user, tmp_path):
    write_files(tmp_path, {"run.sh": f"echo started; {user.wait_for_go}"})
    job, _ = user.submit("--gpus=1", "--preemptible", "--", "sh", "run.sh", node=f"{HERE},{THERE}")
    wait_until(lambda: "started" in user.job("logs", job).stdout, seconds=60, why="the start")
    source, target = sorted(rack.names, key=lambda n: rack.job(n, job).get("state") != "running")
    (tmp_path / "model.py").rename(tmp_path / "net.py")
    reason = "could not start again, because one of its submitted files was deleted"

    def drain_names_the_reason(*options):
        output = rack.run("cluster", "drain", source, *options, code=1, with_stderr=True)
        assert reason in " ".join(output.split())

    drain_names_the_reason("--dry-run")
    try:
        eventually(lambda: drain_names_the_reason("--wait=3s"), seconds=30)
        assert rack.job(source, job)["state"] == "running"
        (tmp_path / "net.py").rename(tmp_path / "model.py")
        user.wait_for(job, "running", target)
    finally:
        rack.run("cluster", "undrain", source)
