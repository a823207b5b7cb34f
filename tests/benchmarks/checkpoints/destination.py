"""Both ends of a measured transfer: the source in its own process, the destination in this one.

`python -m tests.benchmarks.checkpoints.destination SOURCE TARGET` prints `describe SECONDS` and
`ours SECONDS`; with two more arguments it is the source, and serves until its standard input
closes.
"""

import pickle
import random
import subprocess
import sys
from pathlib import Path

import trio

from cluster.gossip.messages import Address
from cluster.transport.addresses import read_socket_address
from cluster.transport.binding import open_tcp_socket
from cluster.transport.connection import PeerHello
from cluster.transport.stream import StreamServer
from esnode.jobs.migration.checkpoint_receiver import CHECKPOINT
from esnode.jobs.migration.checkpoints.blocking import DiskThreadPool
from esnode.jobs.migration.checkpoints.client import CheckpointDownload, DownloadTicket
from esnode.jobs.migration.checkpoints.restore import restore_checkpoint
from esnode.jobs.migration.checkpoints.staging import StagingArea
from tests.support.builders.checkpoint_trees import DESTINATION, ROOMY, RequestingPeer, offered
from tests.support.harness.cluster.stream_ends import End
from tests.support.harness.jobs.checkpoint_ends import StreamCarrier


async def give(source: Path, state: Path) -> None:
    began = trio.current_time()
    bench = await offered(source, state)
    described = trio.current_time() - began
    end = End.make(state / "source")
    listener = open_tcp_socket("127.0.0.1", 0)

    async def answer(_peer: PeerHello, _kind: str, body: bytes) -> object:
        return await CHECKPOINT.answer(bench.serving.answer, RequestingPeer(DESTINATION), body)

    server = StreamServer(
        context=end.server_context(),
        introduce=end.introduce,
        answer=answer,  # type: ignore[arg-type]  # answers with the same parts
    )
    address = read_socket_address(listener.getsockname())
    async with trio.open_nursery() as nursery:
        await nursery.start(server.run, [listener])
        sys.stdout.buffer.write(pickle.dumps((described, address, bench.ticket)))
        sys.stdout.buffer.flush()
        await trio.to_thread.run_sync(sys.stdin.read)
        nursery.cancel_scope.cancel()


def take(source: Path, target: Path) -> None:
    command = [sys.executable, "-m", __spec__.name, str(source), str(target), "give"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as source_node:
        assert source_node.stdout is not None
        described, address, ticket = pickle.load(source_node.stdout)
        print("ours", trio.run(pull, target, address, ticket))
        print("describe", described)
        assert source_node.stdin is not None
        source_node.stdin.close()


async def pull(target: Path, address: Address, ticket: DownloadTicket) -> float:
    """Download and restore the checkpoint, and return the seconds that this took."""
    async with End.make(target / "destination").keeping_client() as client:

        async def ask(at: Address, kind: str, body: bytes) -> tuple[bytes, ...]:
            return (await client.ask(at, kind, body)).parts

        began = trio.current_time()
        threads = DiskThreadPool()
        staged = await CheckpointDownload(
            ticket,
            carrier=StreamCarrier(ask, lambda: address),
            staging=StagingArea(target, ROOMY),
            threads=threads,
            clock=trio.current_time,
            rng=random.Random(1),
        ).run()
        await restore_checkpoint(staged, target / "work", None, threads, may_link=True)
        return trio.current_time() - began


if __name__ == "__main__":
    if len(sys.argv) > 3:
        trio.run(give, Path(sys.argv[1]), Path(sys.argv[2]))
    else:
        take(Path(sys.argv[1]), Path(sys.argv[2]))
