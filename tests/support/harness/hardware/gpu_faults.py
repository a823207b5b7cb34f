"""The interface through which tests inject faults into any GPU back end."""

from collections.abc import Callable
from dataclasses import dataclass

import pytest

from esnode.drivers.base import GpuDriver


def cannot(*_: object) -> None:
    """Skip the test, because this back end's cards do not support the operation."""
    pytest.skip("these cards cannot do that")


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuBench:
    """A GPU back end with at least two healthy devices, and the functions that inject faults."""

    driver: GpuDriver
    lose: Callable[[str], None]
    """Make the device with this UUID fall off the bus."""
    hang: Callable[[str], None]
    """Make the calls for a device block."""
    resume: Callable[[str], None]
    """Release a device's blocked calls."""
    pass_seconds: Callable[[float], None]
    """Advance the back end's clock, whether it is real or simulated."""
    split: Callable[[str], None] = cannot
    """Give an idle device two MIG instances, with a quarter and an eighth of its memory."""
    report_xid: Callable[[str, int], None] = cannot
    """Make the device with this UUID report an Xid."""
