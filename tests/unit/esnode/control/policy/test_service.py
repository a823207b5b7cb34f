"""The agent imports its policy code only when it is first used.

It must survive if an upgrade has replaced its files by then.
"""

import sys
from types import SimpleNamespace

import pytest

from esnode.config import Config
from esnode.control.policy.dependencies import PolicyRefused
from esnode.control.policy.service import PolicyService


async def test_the_agent_survives_when_its_files_were_replaced(nursery, monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, "esnode.control.policy.engine", None)
    service = PolicyService(
        SimpleNamespace(
            cluster=SimpleNamespace(serve=lambda call, handler: None),
            config=Config(),
            folder=tmp_path,
        )
    )
    await nursery.start(service.run)
    with pytest.raises(PolicyRefused, match="restart the agent"):
        await service.engine()
