"""Replaces the operating system below the agent and the commands, for the rest of the process.

Everything that is not listed in `install` is the product's own code.
"""

import hashlib
import json
import logging
import random
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from functools import lru_cache, partial, partialmethod
from pkgutil import resolve_name
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlsplit

import structlog
import trio
from msgspec import UNSET

from cluster.base.errors import PeerFault
from cluster.gossip.settings import GossipSettings
from cluster.identity.keyring import Ed25519Signer, Ed25519Verifier
from cluster.node.host import HostSettings
from cluster.status.wire import decode_node_state
from esnode.agent.api.endpoints import Endpoints
from esnode.agent.api.web import ASGIApp
from esnode.base.clock import unix_seconds
from esnode.client import AgentEndpoint, AgentStopped
from esnode.client.exchange import Response
from esnode.control.alerts.formats import Message
from esnode.control.alerts.post import Answer
from esnode.control.cooling.policy import ThermalSettings
from esnode.drivers.simulated.driver import SimulatedGpus
from esnode.insights.accounting.copies import sender
from simulations.life import http, network
from simulations.life.loop import Loop
from simulations.life.server import CURRENT, Server

START_UNIX_SECONDS = 1_800_003_600.0
USAGE_LAG_SECONDS = 30
"""How far a copy of usage may be behind. A life is short, so copies are ten times as frequent."""
_UPTIME_SECONDS = 1000.0
_THERMAL = ThermalSettings(
    reset_seconds=4.0,
    raise_ratio=0.2,
    raise_seconds=2.0,
    penalty_min_seconds=2.0,
    penalty_max_seconds=8.0,
    evacuated_seconds=20.0,
)
_GOSSIP = GossipSettings(probe_interval_seconds=1.0)


def patch(target: str, value: object) -> Any:
    """Replace `module:name` or `module:Class.name`, which must exist. Return the old value."""
    module, _, path = target.partition(":")
    owner_name, _, name = path.rpartition(".")
    owner = resolve_name(f"{module}:{owner_name}")
    old = getattr(owner, name)
    setattr(owner, name, value)
    return old


def install(seed: int, servers: Mapping[str, Server], on_error: Callable[[str], None]) -> Loop:
    """Start virtual time. `on_error` receives each exception that an agent logs."""
    patch("trio._core._run:_ALLOW_DETERMINISTIC_SCHEDULING", True)
    patch("trio._core._run:_r", random.Random(f"{seed}/tasks"))
    loop = Loop()
    replacements: dict[str, object] = {
        # Clocks and randomness
        "time:time": lambda: START_UNIX_SECONDS + loop.now() + _clock_offset_seconds(),
        "time:monotonic": lambda: _UPTIME_SECONDS + loop.now(),
        "time:clock_gettime": lambda clock: _UPTIME_SECONDS + loop.now(),
        "time:sleep": loop.sleep,
        "random:_urandom": random.Random(f"{seed}/entropy").randbytes,
        # Threads and the disk
        "trio.to_thread:run_sync": _run_inline,
        "esnode.drivers.calls:_start": lambda call, _: call.run(),
        "concurrent.futures:ThreadPoolExecutor.submit": _submit_inline,
        "os:fsync": _sync,
        # GPUs and job processes
        "esnode.drivers.simulated.driver:Store": lambda *_, **__: CURRENT.get().access,
        "esnode.drivers.simulated.driver:SimulatedGpus.__init__": partialmethod(
            SimulatedGpus.__init__, process_name=lambda pid: CURRENT.get().access.process_name(pid)
        ),
        "esnode.agent.assembly.workloads:_adapter": lambda *_: CURRENT.get().access,
        # The cluster's network
        "esnode.federation.service:open_same_sockets": _open_cluster_port,
        "trio.lowlevel:wait_readable": network.Socket.wait_readable,
        "cluster.transport.tls:_context": lambda *_: SimpleNamespace(),
        "cluster.transport.stream:StreamServer.run": network.serve,
        "cluster.transport.stream:StreamClient._ask": _ask_peer,
        "cluster.transport.resolver:is_own_host": _is_own_host,
        "cluster.node.host:is_own_host": _is_own_host,
        # HTTP and the control socket
        "esnode.agent.api.web:App.__init__": http.init_app,
        "esnode.agent.api.web:App.add_route": http.add_route,
        "esnode.agent.api.web:Request.body": http.read_body,
        "esnode.agent.api.endpoints:Server": _HttpServer,
        "esnode.agent.api.endpoints:Endpoints.serve_control": _serve_control,
        "esnode.agent.listening:open_sockets": _open_http_port,
        "esnode.agent.node:serve_gate_reason": do_nothing,
        "esnode.client:_send": partial(_send, servers),
        "esnode.control.alerts.delivery:post": _post_to_chat,
        # Copies of usage
        "esnode.insights.accounting.copies.sender:UPDATE_SECONDS": sender.UPDATE_SECONDS / 10,
        "esnode.insights.accounting.copies.sender:CHECK_SECONDS": sender.CHECK_SECONDS / 10,
        # Less CPU time
        "esnode.telemetry.registry:_with_gpu_detail": lambda planned, *_: tuple(planned),
        "esnode.power.node.governor:POLL_SECONDS": 0.5,
        "esnode.control.executor:POLL_SECONDS": 1.0,
        "cluster.node.host:HostSettings": partial(HostSettings, gossip=_GOSSIP),
        "esnode.control.cooling.policy:ThermalSettings": lambda: _THERMAL,
        "cluster.node.member_state:decode_node_state": lru_cache(64)(decode_node_state),
    }
    for target, value in replacements.items():
        patch(target, value)
    _hash_instead_of_signing()
    _date_damage_in_virtual_time()
    _take_usage_copies_from_older_agents()
    _capture_log(on_error)
    return loop


async def _post_to_chat(url: str, message: Message, timeout_seconds: float) -> Answer:
    server = CURRENT.get().server
    await trio.lowlevel.checkpoint()
    if server.is_chat_down:
        return Answer("the receiver answered with 503", 503)
    server.chat += json.loads(message.body)["text"].splitlines()
    return Answer("", 200)


def _clock_offset_seconds() -> float:
    agent = CURRENT.get(None)  # None in a command, whose clock is right
    return agent.server.clock_offset_seconds if agent else 0.0


def _sync(descriptor: int) -> None:
    if agent := CURRENT.get(None):
        agent.server.disk.sync(descriptor)


async def _run_inline(function: Callable[..., Any], *arguments: object, **_: object) -> Any:
    await trio.lowlevel.checkpoint_if_cancelled()
    result = function(*arguments)
    await trio.lowlevel.cancel_shielded_checkpoint()
    return result


async def do_nothing(*_: object) -> None:
    """Stand in for a task that the simulation does not need."""


def _submit_inline(pool: object, function: Callable[..., Any], *arguments: object) -> Future[Any]:
    future: Future[Any] = Future()
    future.set_result(function(*arguments))
    return future


def _open_cluster_port(host: str, *_: object) -> tuple[network.Socket, network.Socket]:
    port = network.Socket(CURRENT.get().server.network, host)
    return port, port


def _is_own_host(host: str) -> bool:
    return host == CURRENT.get().server.host


async def _ask_peer(client: Any, address: Any, request: Any) -> object:
    port = CURRENT.get().server.network.sockets.get(client._local_address)
    if port is None:
        await trio.sleep_forever()
    assert port is not None
    return await port.ask(client, address, request)


def _open_http_port(address: object) -> list[SimpleNamespace]:
    host = CURRENT.get().server.host
    return [SimpleNamespace(getsockname=lambda: (host, 9100))]


class _HttpServer:
    def __init__(self, app: ASGIApp, **_: object) -> None:
        CURRENT.get().public_app = app

    async def run(self, sockets: object, task_status: trio.TaskStatus[None]) -> None:
        task_status.started()

    async def close(self, grace_seconds: float) -> None:
        CURRENT.get().is_serving = False


async def _serve_control(
    endpoints: Endpoints, state: object, ready: trio.Event, task_status: trio.TaskStatus[None]
) -> None:
    task_status.started()
    await ready.wait()
    CURRENT.get().is_serving = True
    await endpoints._forwarded.run()


def _send(
    servers: Mapping[str, Server],
    endpoint: AgentEndpoint,
    method: str,
    path: str,
    *,
    timeout_seconds: float,
    headers: object = None,
    order: Mapping[str, object] | None = None,
) -> Response:
    """Run a command's request in a task of the agent that it names."""
    socket_path = endpoint.socket_path
    host = urlsplit(endpoint.base_url).hostname
    for server in servers.values():
        is_named = socket_path.parent == server.folder if socket_path else host == server.host
        if is_named and (agent := server.agent) and agent.is_serving:
            break
    else:
        raise AgentStopped(f"no agent answers at {endpoint.shown}")
    responses: list[Response] = []
    done = trio.Event()

    async def answer() -> None:
        CURRENT.set(agent)
        app = agent._endpoints._control_app if socket_path else agent.public_app
        assert app is not None
        response = await http.request(app, method, path, order)
        responses.append(Response(response.status_code, response.content))
        done.set()

    async def ask() -> None:
        agent.tasks.start_soon(answer)
        with trio.move_on_after(timeout_seconds):
            await done.wait()

    server.loop.call(ask)
    if not responses:
        raise TimeoutError
    return responses[0]


def _date_damage_in_virtual_time() -> None:
    """The usage store reads this time from a file, which the kernel has dated."""

    def damaged_unix_seconds(store: object) -> float | None:
        return unix_seconds() if by_the_kernel(store) else None

    target = "esnode.insights.accounting.store:UsageStore.damaged_unix_seconds"
    by_the_kernel = patch(target, damaged_unix_seconds)


def _take_usage_copies_from_older_agents() -> None:
    """An agent that pretends to be older answers its peers about usage as 0.13.0 does."""

    async def send(*given: object) -> None:
        if not CURRENT.get().server.old_version:
            await real_send(*given)

    async def hold(*given: object) -> object:
        if CURRENT.get().server.old_version:
            raise PeerFault("unknown request")
        return await real_hold(*given)

    async def answer(api: object, peer: object, query: Any) -> object:
        page = await real_answer(api, peer, query)
        if CURRENT.get().server.old_version:
            page.file = page.copies = page.node_cost = UNSET
        return page

    copies = "esnode.insights.accounting.copies"
    real_send = patch(f"{copies}.sender:CopySender._update_due_copies", send)
    real_hold = patch(f"{copies}.holder:CopyHolder.answer_update", hold)
    real_answer = patch("esnode.agent.api.routes.report:ReportApi.answer", answer)


def _hash_instead_of_signing() -> None:
    """Certificates keep their real signatures."""

    def digest(public_key: bytes, message: bytes) -> bytes:
        return hashlib.blake2b(message, key=public_key).digest()

    def sign(signer: Ed25519Signer, message: bytes) -> bytes:
        return digest(signer.public_key, message)

    def verify(verifier: Ed25519Verifier, **signed: bytes) -> bool:
        is_hashed = signed["signature"] == digest(signed["public_key"], signed["message"])
        return is_hashed or bool(real_verify(verifier, **signed))

    patch("cluster.identity.keyring:Ed25519Signer.sign", sign)
    real_verify = patch("cluster.identity.keyring:Ed25519Verifier.verify", verify)


def _capture_log(on_error: Callable[[str], None]) -> None:
    def capture(logger: object, level: str, event: Any) -> Any:
        agent = CURRENT.get(None)
        if agent is not None and not agent.access.is_killed and "exception" in event:
            on_error(f"{agent.server.name} logged {event['event']}: {event['exception']}")
        raise structlog.DropEvent

    structlog.configure(
        processors=[structlog.processors.format_exc_info, capture],
        wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR),
    )
