"""The demo passes only if the job really resumed from its checkpoint."""

from contextlib import redirect_stdout

import pytest

from esnode.cli.demo.cluster import DemoFailed
from esnode.cli.demo.console import TerminalBuffer
from esnode.cli.demo.tour import resumed_step
from esnode.cli.shared.text import fitted

SAVED = [("start", 0), ("step", 1), ("checkpoint", 1), ("step", 2)]


def test_a_job_that_continues_from_its_checkpoint_passes():
    assert resumed_step([*SAVED, ("start", 1), ("step", 2), ("step", 3)]) == 1


@pytest.mark.parametrize(
    "after",
    [
        pytest.param([], id="never moved"),
        pytest.param([("start", 0), ("step", 1)], id="lost its progress"),
        pytest.param([("start", 1)], id="stalled"),
        pytest.param([("start", 1), ("step", 3), ("step", 2)], id="two copies"),
    ],
)
def test_job_that_does_not_resume_from_its_checkpoint_fails_the_demo(after):
    with pytest.raises(DemoFailed):
        resumed_step([*SAVED, *after])


def test_output_held_behind_the_console_wraps_between_words(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    with redirect_stdout(TerminalBuffer()):
        lines = fitted("cooling " * 20).splitlines()

    assert max(map(len, lines)) <= 80
