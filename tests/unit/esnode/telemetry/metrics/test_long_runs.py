"""An agent's memory does not grow over many readings and scrapes."""

import gc
import tracemalloc
from pathlib import Path

import pytest

from esnode.telemetry.metrics import METRICS, Renderer
from tests.benchmarks.imagined import VirtualTimeNode


@pytest.fixture
def node(tmp_path: Path) -> VirtualTimeNode:
    return VirtualTimeNode(tmp_path, "h100x2")


@pytest.mark.slow
def test_hundreds_of_ticks_leak_no_memory(node: VirtualTimeNode) -> None:
    renderer = Renderer(METRICS)

    def kept_bytes_after(ticks: int) -> int:
        for _ in range(ticks):
            renderer.render(node.tick()).body()
        gc.collect()
        return tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    try:
        before = kept_bytes_after(400)
        after = kept_bytes_after(400)
    finally:
        tracemalloc.stop()

    # A leak of one small object per tick would exceed this.
    assert after - before < 400 * 100
