"""esnode stores its own files for resuming a training job, in addition to the job's checkpoints.

They are beside the checkpoint folder while the job runs, and move inside it when the job stops.
"""

from esnode.jobs.hook.esnode_hook import state_folder


def write(path, text=""):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def files(folder):
    paths = (path for path in folder.rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): path.read_text() for path in paths}


def test_files_leave_the_checkpoint_folder_and_return(tmp_path):
    out = tmp_path / "out"
    write(out / ".esnode/job1/record")
    assert state_folder.in_use(out, "job1") == out / ".esnode"

    state_folder.take_out(out, "job1")
    assert list(out.iterdir()) == []
    assert (state_folder.in_use(out, "job1") / "job1/record").exists()

    state_folder.put_back(out, "job1")
    assert list(tmp_path.iterdir()) == [out]
    assert files(out) == {".esnode/job1/record": ""}


def test_files_of_an_older_hook_join_those_that_a_killed_attempt_has_left(tmp_path):
    write(tmp_path / ".out.esnode/job1/first/record", "killed")
    write(tmp_path / ".out.esnode/job1/status", "killed")
    write(tmp_path / "out/.esnode/job1/status", "older")
    write(tmp_path / "out/.esnode/job2/status", "other")

    state_folder.take_out(tmp_path / "out", "job1")

    assert files(tmp_path) == {
        ".out.esnode/job1/first/record": "killed",
        ".out.esnode/job1/status": "older",
        "out/.esnode/job2/status": "other",
    }


def test_files_stay_on_the_storage_of_a_link_or_a_mount_point(tmp_path):
    (tmp_path / "shared/run").mkdir(parents=True)
    (tmp_path / "out").symlink_to("shared/run")
    (tmp_path / "volume").symlink_to("/")

    assert state_folder.in_use(tmp_path / "out", "job1") == tmp_path / "shared/.run.esnode"
    assert state_folder.in_use(tmp_path / "volume", "job1") == tmp_path / "volume/.esnode"
