"""If a node's handler for a peer's request raises an exception, the node keeps
serving its peers.
"""

from collections.abc import Iterable
from pathlib import Path

import pytest

from cluster.identity.chains import NodeIdentity
from cluster.transport.connection import StreamRefused
from esnode.federation.calls import Call
from esnode.federation.codecs import BYTES, FRAMES
from tests.support.harness.cluster.cluster_services import agent, token_of
from tests.support.harness.cluster.hosts import Cluster


async def broken(asker: NodeIdentity, body: bytes) -> Iterable[bytes]:
    raise RuntimeError("nobody foresaw this")


async def test_handler_exception_returns_one_line_error_to_the_caller(
    tmp_path: Path,
) -> None:
    cluster = Cluster(tmp_path / "operator")
    async with agent(tmp_path / "a") as first, agent(tmp_path / "b") as second:
        first.serve(Call("checkpoint", BYTES, FRAMES), broken)
        await first.join(token_of(cluster, may_found=True), "n1")
        address = first.running().address
        await second.join(token_of(cluster, address), "n2")

        for _ in range(2):
            with pytest.raises(StreamRefused, match=r"internal error: RuntimeError$"):
                await second.running().ask(address, "checkpoint")
