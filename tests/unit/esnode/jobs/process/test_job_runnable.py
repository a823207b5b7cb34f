"""Whether another node has the program and the files that a job needs."""

from pathlib import Path

from esnode.jobs.model.spec import JobSpec
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.process.runnable import named_paths, why_not_runnable


def spec(*command: str, **more: object) -> JobSpec:
    return spec_of({"name": "train", "command": list(command), **more})


def test_local_files_in_the_command_are_required_on_the_destination(tmp_path: Path) -> None:
    program, data = tmp_path / "train.py", tmp_path / "data"
    program.write_text("")
    data.mkdir()

    found = named_paths(
        spec("python3", str(program), f"--data={data}", f"--out={tmp_path}/made-later")
    )

    assert found == (str(program), str(data))


def test_missing_program_or_file_is_reported(tmp_path: Path) -> None:
    missing = str(tmp_path / "train.py")

    assert why_not_runnable(spec("sh", missing), ()) == ""
    assert (
        why_not_runnable(spec("sh", missing), (missing,))
        == f"{missing} does not exist on the destination"
    )
    assert why_not_runnable(spec("no-such-program"), ()) == (
        "the job's program is not on its PATH on the destination"
    )
    assert why_not_runnable(spec("mine", environment={"PATH": str(tmp_path)}), ()) != ""
