"""The rules for a project's files, without any file."""

import pytest

from esnode.jobs.project import rules
from esnode.jobs.project.rules import Action


def test_git_keeps_code_and_configuration_but_no_data_or_environment():
    tracked = {"a.py", "conf/a.yaml", "data.csv", "a.json", "b.json", "pyproject.toml", ".ci/a.sh"}
    untracked = ["new.py", "out/copy.py", "conf/new.yaml", "conf/run1/used.yaml", "run.json"]

    kept = rules.kept_in_git(tracked, untracked, named=["b.json", "run.json", "ignored.yaml"])

    assert kept == {"a.py", "conf/a.yaml", "conf/new.yaml", "b.json", "new.py", "run.json"}


def test_untracked_configuration_is_left_out_at_the_top_and_beside_code():
    tracked = {"a.yaml", "net/a.yaml", "net/model.py", "out/.keep.yaml"}
    untracked = ["best.yaml", "net/best.yaml", "out/best.yaml"]

    assert rules.kept_in_git(tracked, untracked, named=[]) == tracked - {"out/.keep.yaml"}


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
