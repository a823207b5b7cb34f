"""The rules for a project's files, without any file."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.jobs.project import rules
from esnode.jobs.project.rules import Action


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
    assert rules.updates_project(code) is expected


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
    assert ("config.yaml" in set(rules.written_paths(code))) is expected


def test_a_copy_into_a_folder_writes_the_file_of_that_name():
    assert "./config.yaml" in set(rules.written_paths("cp variants/config.yaml ."))


@given(st.lists(st.sampled_from(["git", "sed", "cp", "tee", "-C", "-i", ">", ";", "'", "a", "\n"])))
def test_any_shell_code_is_judged_alike_after_an_unrelated_command(words):
    code = " ".join(words)

    assert rules.updates_project(f"echo a; {code}") == rules.updates_project(code)
    assert [*rules.written_paths(f"echo a; {code}")] == [*rules.written_paths(code)]


def test_git_keeps_code_and_configuration_but_no_data_or_environment():
    tracked = {"a.py", "conf/a.yaml", "data.csv", "a.json", "b.json", "pyproject.toml", ".ci/a.sh"}
    untracked = ["new.py", "out/copy.py", "conf/new.yaml", "run.json"]

    kept = rules.kept_in_git(tracked, untracked, named=["b.json", "run.json", "ignored.yaml"])

    assert kept == {"a.py", "conf/a.yaml", "b.json", "new.py", "run.json"}


@pytest.mark.parametrize(
    ("edited", "situation", "expected"),
    [
        (["model.py"], {}, Action.MOUNT),
        (["model.py"], {"is_agent_root": False}, Action.TAKE),
        (["model.py", "train.py"], {"is_agent_root": False}, Action.MOUNT),
        (["model.py"], {"is_agent_root": False, "is_first_start": False}, Action.MOUNT),
        (["model.py"], {"has_predecessors": True}, Action.TAKE),
        (["train.py"], {"has_predecessors": True}, Action.MOUNT),
        (["untracked.sh"], {"has_predecessors": True}, Action.HOLD),
        (["model.py", "train.py"], {"has_predecessors": True}, Action.HOLD),
        (["model.py"], {"has_predecessors": True, "is_first_start": False}, Action.MOUNT),
    ],
)
def test_what_a_start_does_about_an_edit(edited, situation, expected):
    usual = {"is_first_start": True, "has_predecessors": False, "is_agent_root": True}

    action = rules.action_for(
        edited, ["train.py", "untracked.sh"], ["train.py", "model.py"], **usual | situation
    )

    assert action is expected
