"""What a test needs of a GPU back end to make its devices fail."""

from collections.abc import Callable
from dataclasses import dataclass

import pytest

from esnode.drivers.base import GpuDriver


def cannot(*_: object) -> None:
    """For back ends whose cards do not do that."""
    pytest.skip("these cards cannot do that")


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuBench:
    """One back end with at least two healthy devices."""

    driver: GpuDriver
    lose: Callable[[str], None]
    """Let the device of a UUID fall off the bus."""
    hang: Callable[[str], None]
    """Let calls for a device block."""
    resume: Callable[[str], None]
    """Let them return."""
    pass_seconds: Callable[[float], None]
    """Let time go by, in whatever time the back end lives in."""
    split: Callable[[str], None] = cannot
    """Let an idle device have two MIG instances, of a quarter and an eighth of its memory."""
    report_xid: Callable[[str, int], None] = cannot
    """Let the device of a UUID report an Xid."""
