"""Which paths shell code changes, without any file."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.jobs.project.shell_writes import edited_in_place, updated_repositories, written_paths


def updates(code):
    return [*updated_repositories(code), *edited_in_place(code)]


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("git pull && python a.py", True),
        ("cd x; git -C sub -c a=b --no-pager checkout main", True),
        ("if true; then LC_ALL=C git reset --hard; fi", True),
        ("git \\\n  switch next", True),
        ("sed -E -i 's/a/b/' config.yaml", True),
        ("sed --in-place=.old s/a/b/ config.yaml", True),
        ("echo 'if this fails, git pull first'", False),
        ("git rev-parse HEAD > commit.txt", False),
        ("git log --grep merge", False),
        ("sed -n 3p list-i.txt", False),
    ],
)
def test_commands_that_update_the_project_are_recognized(code, expected):
    assert bool(updates(code)) is expected


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("echo 1 > config.yaml", True),
        ('echo 1 >>"config.yaml"; run', True),
        ("cp -f base.yaml config.yaml 2>/dev/null", True),
        ("render | tee -a config.yaml other.txt", True),
        ("cp config.yaml out/saved.yaml", False),
        ("python a.py < config.yaml", False),
        ("echo cp a config.yaml", False),
    ],
)
def test_written_files_are_recognized(code, expected):
    assert ("config.yaml" in set(written_paths(code))) is expected


def test_a_copy_into_a_folder_writes_the_file_of_that_name():
    assert "./config.yaml" in set(written_paths("cp variants/config.yaml ."))


@given(st.lists(st.sampled_from(["git", "sed", "cp", "tee", "-C", "-i", ">", ";", "'", "a", "\n"])))
def test_any_shell_code_is_judged_alike_after_an_unrelated_command(words):
    code = " ".join(words)

    assert updates(f"echo a; {code}") == updates(code)
    assert [*written_paths(f"echo a; {code}")] == [*written_paths(code)]
