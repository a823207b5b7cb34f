"""A calibration that is requested right after the agent's start waits for the GPUs' readings."""

from types import SimpleNamespace

import pytest
import trio

from cluster.base.structs import replace
from esnode.client import TIMEOUT_SECONDS
from esnode.control.calibration import Calibrator
from tests.support.builders.snapshots import rich_snapshot


def with_last_gpu(**changes):
    snapshot = rich_snapshot()
    *others, last = snapshot.gpus
    return replace(snapshot, gpus=(*others, replace(last, **changes)))


UNREAD = with_last_gpu(is_up=None, reading=None)
NOT_LISTED = replace(rich_snapshot(), gpus=())


def calibrator_of(work, folder):
    power = SimpleNamespace(now=trio.current_time, limits=SimpleNamespace(table=None))
    return Calibrator(power, work, None, None, folder)


@pytest.mark.parametrize("first", [None, NOT_LISTED, UNREAD], ids=["none", "unlisted", "unread"])
async def test_waits_until_every_gpu_is_read(first, tmp_path, nursery, autojump_clock):
    work = SimpleNamespace(snapshot=first)

    async def read():
        await trio.sleep(1.2)
        work.snapshot = rich_snapshot()

    nursery.start_soon(read)
    await calibrator_of(work, tmp_path).wait_for_gpus()

    assert 1.2 <= trio.current_time() < 2


async def test_a_failed_gpu_is_not_awaited(tmp_path, autojump_clock):
    work = SimpleNamespace(snapshot=with_last_gpu(is_up=False, reading=None))

    await calibrator_of(work, tmp_path).wait_for_gpus()

    assert trio.current_time() == 0


async def test_the_wait_ends_before_the_client_gives_up(tmp_path, autojump_clock):
    calibrator = calibrator_of(SimpleNamespace(snapshot=UNREAD), tmp_path)

    await calibrator.wait_for_gpus()

    assert trio.current_time() < TIMEOUT_SECONDS
    assert list(calibrator._busy_gpus()) == ["the agent has not read its GPUs yet; retry"]
