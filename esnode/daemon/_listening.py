"""Keeps a node with a power budget running while its listen address is unavailable.

GPUs lose their limits at a reboot. If the agent exited because node_exporter took its port first,
nothing would set them again. Such an agent serves a temporary loopback port, which commands find
through the state directory, until its own address is free.
"""

import socket

import trio

from esnode.api.listener import ListenError, open_sockets
from esnode.config.values import Address
from esnode.power.controller import PowerController

_TEMPORARY_ADDRESS = Address("127.0.0.1", 0)
_RETRY_SECONDS = 3.0
"""Shorter than the life of an ongoing alarm."""


async def open_or_substitute(
    address: Address, power: PowerController
) -> tuple[list[socket.socket], ListenError | None]:
    """Return the sockets to serve, and the error if they are only a substitute.

    Raises:
        ListenError: the address cannot be bound, and no budget relies on this agent.
    """
    try:
        return open_sockets(address), None
    except ListenError as error:
        if not await power.may_have_budget():
            raise
        return open_sockets(_TEMPORARY_ADDRESS), error


async def open_when_free(
    address: Address, power: PowerController, error: ListenError
) -> list[socket.socket]:
    """Wait until the address can be bound, and keep an alarm raised meanwhile."""
    while True:
        power.deps.alarm(f"metrics and the web view are unavailable: {error}", is_standing=True)
        await trio.sleep(_RETRY_SECONDS)
        try:
            # Finding the holder of a port reads every process.
            return await trio.to_thread.run_sync(open_sockets, address, abandon_on_cancel=True)
        except ListenError:
            continue
