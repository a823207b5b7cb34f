"""The agent writes its address to a file, through which local commands find it.

If the state directory is not writable at the start, it does so as soon as it is.
"""

from pathlib import Path

import pytest
import trio

from esnode.agent.api import endpoints
from esnode.agent.api.endpoints import announce
from esnode.base.state_dir import StateDirectory, announced_address


async def test_address_file_is_written_once_its_path_becomes_writable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(endpoints, "RETRY_SECONDS", 0.01)
    in_the_way = tmp_path / "agent.json"
    in_the_way.mkdir()
    state = StateDirectory(tmp_path)

    async with trio.open_nursery() as nursery:
        with trio.fail_after(5):
            await nursery.start(announce, state, ["http://127.0.0.1:9100"])
        before = announced_address(tmp_path)
        in_the_way.rmdir()
        nursery.cancel_scope.deadline = trio.current_time() + 5
    after = announced_address(tmp_path)
    state.close()

    assert (before, after) == (None, "http://127.0.0.1:9100")
