"""Commands decide from a structured field in an agent's response, and not from a message's wording.

They parse the message only if an older agent omits the field.
"""

import pytest

from esnode._cluster_jobs.evacuation.drain_plan import _read_step
from esnode.readings.older_agents import (
    _checkpoint_parts,
    _held_backup,
    _is_alert,
    _is_external,
    _is_fallback,
)


@pytest.mark.parametrize(
    ("read", "flag", "older", "reworded"),
    [
        (_is_alert, "is_alert", {"action": "alert"}, {"action": "notify"}),
        (_is_fallback, "is_fallback", {"limit": "the fallback of r01 (feed a)"}, {"limit": "x"}),
        (_is_external, "is_external", {"job": "", "name": "GPU 0"}, {"job": "", "name": "card 0"}),
    ],
)
def test_a_flag_wins_over_the_wording(read, flag, older, reworded):
    assert (read(older), read(reworded)) == (True, False)
    assert (read(older | {flag: False}), read(reworded | {flag: True})) == (False, True)


def test_checkpoint_warnings():
    older = {"summary": "saved; warning: other data"}

    assert _checkpoint_parts(older) == ("saved", ["other data"])
    assert _checkpoint_parts(older | {"status": "new", "warnings": []}) == ("new", [])


def test_backup_of_a_held_job():
    stopped = {"why": "failed; recover it", "stopped_state": "failed"}
    backup = {"is_unprotected": True, "advice": "reworded"}

    assert _held_backup(stopped) == {"is_unprotected": False, "advice": "recover it"}
    assert _held_backup({"why": "unprotected: pinned"})["is_unprotected"]
    assert _held_backup(stopped | {"backup": backup}) == backup


def test_a_peers_drain_step_says_whether_it_is_external():
    assert _read_step(("", "GPU 0", "", "in use")).is_external
    assert _read_step(("", "card 0", "", "in use", True)).is_external
    assert not _read_step(("", "GPU job", "", "in use", False)).is_external
