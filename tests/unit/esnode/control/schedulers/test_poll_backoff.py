"""If Slurm or Kubernetes times out, the agent polls it less often.

Other errors do not change the interval.
"""

from itertools import pairwise
from types import SimpleNamespace

import pytest
import trio

from esnode.config import Config
from esnode.control.schedulers.model import SchedulerError, SchedulerTimeout
from esnode.control.schedulers.service import SchedulerService


@pytest.mark.parametrize(
    ("error", "least", "most"), [(SchedulerTimeout, 168, 300), (SchedulerError, 21, 45)]
)
async def test_only_timeouts_lengthen_the_interval(tmp_path, autojump_clock, error, least, most):
    async def load():
        return {}

    evictions = SimpleNamespace(backends=[])
    deps = SimpleNamespace(
        config=Config(), folder=tmp_path, evictions=evictions, executor=SimpleNamespace(now=0.0),
        peers=SimpleNamespace(), backend=None,
    )  # fmt: skip
    service = SchedulerService(deps)
    service._file = service.migrator.file = SimpleNamespace(load=load)
    polls = []

    async def poll(*, is_urgent):
        polls.append(trio.current_time())
        raise error("no answer")

    service._poll, service._triggers = poll, lambda: None
    with trio.move_on_after(2000):
        await service.run()

    gaps = [after - before for before, after in pairwise(polls)][3:]
    assert gaps
    assert all(least <= gap <= most for gap in gaps)
