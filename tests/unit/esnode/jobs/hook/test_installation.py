"""Tests how esnode installs its training hook for a job, with the files and variables that it
needs.

The hook is the code that saves and resumes a training process.
"""

import ast
import os
import stat
import sys

import pytest

from esnode.jobs.hook.esnode_hook.environment import hook_environment
from esnode.jobs.hook.esnode_hook.request_file import Request, read_request, write_request
from esnode.jobs.hook.installation import install


@pytest.fixture
def private_umask():
    before = os.umask(0o077)
    yield
    os.umask(before)


def test_installed_files_are_readable_by_every_user(tmp_path, private_umask):
    install(tmp_path / "new" / "hook")
    install(tmp_path / "new" / "hook")

    modes = {(path.is_dir(), stat.S_IMODE(path.stat().st_mode)) for path in tmp_path.rglob("*")}
    assert modes == {(True, 0o755), (False, 0o644)}
    assert (tmp_path / "new" / "hook" / "sitecustomize.py").is_file()


def test_hook_is_python_3_9_and_imports_only_the_standard_library(tmp_path):
    install(tmp_path)

    imported = set()
    for path in tmp_path.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text(), feature_version=(3, 9))):
            if isinstance(node, ast.Import):
                imported.update(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom) and node.level == 0:
                imported.add(node.module)
    assert {name.partition(".")[0] for name in imported} <= sys.stdlib_module_names


@pytest.mark.parametrize(("own", "expected"), [(None, "/h"), ("", "/h"), ("/a:/b", "/h:/a:/b")])
def test_hook_comes_first_on_the_python_path(own, expected):
    variables = hook_environment(
        hook_folder="/h",
        checkpoint_folder="/out",
        job_id="job1",
        attempt=1,
        request_file=None,
        python_path=own,
    )

    assert variables["PYTHONPATH"] == expected


def test_request_is_readable_by_every_user(tmp_path, private_umask):
    write_request(tmp_path / "request", request_id="r1", then_exit=False)
    write_request(tmp_path / "request", request_id="r2", then_exit=True)

    assert read_request(tmp_path / "request") == Request("r2", then_exit=True)
    assert [stat.S_IMODE(path.stat().st_mode) for path in tmp_path.iterdir()] == [0o644]
