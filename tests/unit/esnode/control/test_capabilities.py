"""An agent that cannot set power limits reports the true reason.

It checks again, so that the message disappears once the cause is fixed.
"""

from types import SimpleNamespace

import trio
from structlog.testing import capture_logs

from esnode.control.capabilities import INITIAL_DELAY_SECONDS, CapabilityProber
from esnode.control.claimed_limits import ClaimedLimits
from esnode.power.enforce.cap_writer import CapWriter
from esnode.power.enforce.setter.journal import Journal
from esnode.power.enforce.setter.setter import PowerSetter
from esnode.power.node.limit_manager import LimitManager
from esnode.power.plan.arbiter import ClaimSource
from esnode.power.plan.device_limits import PowerDevices


async def test_gpus_count_as_unsupported_only_after_a_discovery(tmp_path):
    writer = CapWriter(
        PowerSetter([], Journal(tmp_path)),
        PowerDevices(settle_seconds=2, rest_watts=None),
        clock=lambda: 0.0,
        notify=lambda notice: None,
    )
    power = SimpleNamespace(hardware=writer, governor=None, static_reason="")
    power.limits = LimitManager(power)
    limits = ClaimedLimits(power, ClaimSource.THERMAL, "test")

    assert limits.node_error() == "the power helper or the GPU driver has not answered yet"
    await writer.discover()
    assert limits.node_error() == "no GPU on this node supports power limits"


async def test_failed_probe_is_repeated_within_a_minute(autojump_clock, nursery, monkeypatch):
    async def run_inline(function, **_):  # the virtual clock does not wait for threads
        return function()

    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)
    reasons = ["", "no answer yet"]
    prober = CapabilityProber((("set-power-limits", (), reasons.pop),))
    nursery.start_soon(prober.run)

    with capture_logs() as logs:
        await trio.sleep(INITIAL_DELAY_SECONDS + 1)
    assert (logs[0]["event"], logs[0]["what"]) == ("cannot", "set-power-limits")
    assert "the capability set-power-limits is missing" in logs[0]["summary"]
    assert prober.all[0].reason == "no answer yet"
    await trio.sleep(60)
    assert prober.all[0].reason == ""
