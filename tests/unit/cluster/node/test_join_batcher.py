"""A member collects concurrent join requests, and admits them in batches."""

from collections.abc import Mapping, Sequence

import trio
import trio.testing

from cluster.identity.refusals import ValidationFailure, ValidationRule
from cluster.membership.peer import Caller
from cluster.membership.records import Chain
from cluster.membership.sync_scheduler import HOLD_SECONDS, QUIET_SECONDS
from cluster.node.join_batcher import JoinBatcher

NOBODY = ValidationFailure(rule=ValidationRule.REVOKED, line="an operator said so")


def caller(number: int, record_count: int = 0) -> Caller:
    chain = Chain(node_der=str(number).encode(), issuer_der=b"")
    return Caller(chain=chain, address=None, offered=(b"paper",) * record_count)


class JoinEndpoint:
    """A member that admits every caller but one, and records each batch."""

    def __init__(self) -> None:
        self.crowds: list[list[int]] = []
        self.met_at: dict[int, float] = {}
        self.has_room = True
        self.reception = JoinBatcher(self.meet, trio.current_time, lambda: self.has_room)

    def meet(self, callers: Sequence[Caller]) -> Mapping[Chain, ValidationFailure]:
        self.crowds.append([int(one.chain.node_der) for one in callers])
        return {one.chain: NOBODY for one in callers if one.chain.node_der == b"13"}

    async def come(self, number: int, record_count: int = 0) -> ValidationFailure | None:
        refused = await self.reception.receive(caller(number, record_count))
        self.met_at[number] = trio.current_time()
        return refused


async def test_batched_joins_each_get_their_own_result(
    autojump_clock: trio.testing.MockClock,
) -> None:
    endpoint, refused = JoinEndpoint(), dict[int, ValidationFailure | None]()

    async def come(number: int) -> None:
        refused[number] = await endpoint.come(number)

    async with trio.open_nursery() as nursery:
        for number in range(11, 15):
            nursery.start_soon(come, number)
            await trio.sleep(0.5 * QUIET_SECONDS)

    assert [sorted(crowd) for crowd in endpoint.crowds] == [[11, 12, 13, 14]]
    assert refused == {11: None, 12: None, 13: NOBODY, 14: None}


async def test_joins_beyond_batch_size_go_in_later_batches(
    autojump_clock: trio.testing.MockClock,
) -> None:
    endpoint = JoinEndpoint()

    async with trio.open_nursery() as nursery:
        for number in range(130):
            nursery.start_soon(endpoint.come, number)

    assert [len(crowd) for crowd in endpoint.crowds] == [64, 64, 2]
    assert len(endpoint.met_at) == 130


async def test_joins_with_many_records_use_smaller_batches(
    autojump_clock: trio.testing.MockClock,
) -> None:
    endpoint = JoinEndpoint()

    async with trio.open_nursery() as nursery:
        for number in range(10):
            nursery.start_soon(endpoint.come, number, 64)

    assert [len(crowd) for crowd in endpoint.crowds] == [4, 4, 2]


async def test_join_wait_is_bounded_under_continuous_arrivals(
    autojump_clock: trio.testing.MockClock,
) -> None:
    endpoint, began = JoinEndpoint(), trio.current_time()

    async with trio.open_nursery() as nursery:
        for number in range(100):
            nursery.start_soon(endpoint.come, number)
            await trio.sleep(0.5 * QUIET_SECONDS)

    assert endpoint.met_at[0] - began <= HOLD_SECONDS + 0.01
    assert len(endpoint.met_at) == 100


async def test_disconnected_joiner_is_dropped_from_the_batch(
    autojump_clock: trio.testing.MockClock,
) -> None:
    endpoint = JoinEndpoint()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(endpoint.come, 1)
        with trio.move_on_after(0.5 * QUIET_SECONDS):
            await endpoint.come(2)

    assert endpoint.crowds == [[1]]


async def test_batch_is_not_delayed_near_connection_limit(
    autojump_clock: trio.testing.MockClock,
) -> None:
    endpoint, began = JoinEndpoint(), trio.current_time()
    endpoint.has_room = False

    await endpoint.come(1)

    assert endpoint.met_at[1] == began
