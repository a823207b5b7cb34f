"""Every API route has an entry in the table of access rules, and the table has no other entries.

Requests that change something, and refused requests, are written to the audit log.
"""

import errno
import os
import socket
import stat
from types import SimpleNamespace

import httpx
import pytest
import trio

from esnode.agent.api.access.guard import protect
from esnode.agent.api.access.recorder import WINDOW_SECONDS, AccessRecorder
from esnode.agent.api.access.requests import Origin, set_subject, set_unchanged
from esnode.agent.api.control_socket import Caller, close_control_socket, open_control_socket
from esnode.agent.api.server import Server
from esnode.agent.api.web import App, Response
from esnode.agent.node import Node
from esnode.base import socket_access as _socket_access
from esnode.config import Config
from esnode.federation.events import ClusterEvents
from esnode.model.routes.route import Interface, Role, Route
from esnode.model.routes.table import ROUTES, is_readable_by_peers, match_forwarded


class Records:
    def __init__(self):
        self.entries = []
        self.events = ClusterEvents(lambda: 0.0)
        self.recorder = AccessRecorder(self.events)
        self.recorder.start_auditing(self._add)

    async def _add(self, line, **fields):
        self.entries.append({"line": line, **fields})


async def send(records, name, route, interface=Interface.SOCKET):
    """Serve one route, and call it as the agent's user."""
    method, path = name.split()
    app = App()
    app.add_route(path, route, [method])
    protect(app, interface, records.recorder)

    async def as_caller(scope, receive, send):
        caller = Caller(pid=1, uid=os.geteuid(), gid=os.getegid())
        await app({**scope, "state": {"caller": caller}}, receive, send)

    request = httpx.Request(method, f"http://localhost{path}")
    return (await httpx.ASGITransport(as_caller).handle_async_request(request)).status_code


def test_every_served_route_has_a_row_and_every_row_is_served(tmp_path, monkeypatch):
    served = {"GET /metrics"}  # in front of the router
    monkeypatch.setattr(
        App, "add_route", lambda app, path, _, kinds: served.add(f"{kinds[0]} {path}")
    )
    config = Config(
        state_dir=str(tmp_path),
        orchestrator_enabled=True,
        orchestrator_token="x" * 32,
        scheduler="slurm",
        enable_local_tsdb=True,
    )

    node = Node(SimpleNamespace(config=config), reload=None, environment={})
    assert served == {name for name, route in ROUTES.items() if route.on_socket}

    served = {"GET /metrics"}
    node._endpoints.make_server(config)
    assert served == {name for name, route in ROUTES.items() if route.on_tcp}


def test_every_post_is_recorded_unless_it_changes_nothing_here():
    unrecorded = {
        name for name, route in ROUTES.items() if name.startswith("POST") and not route.change
    }

    assert unrecorded == {
        "POST /v1/jobs/{job}/terminal",  # keystrokes
        "POST /v1/control/jobs/check",
        "POST /v1/jobs/{job}/check",
        "POST /v1/control/jobs/forward",
        "POST /v1/control/policy/plan",
    }


@pytest.mark.parametrize(
    ("name", "interface"),
    [
        ("POST /v1/control/reboot", Interface.SOCKET),
        ("GET /v1/secrets", Interface.TCP),
        ("GET /v1/jobs/everything", Interface.SOCKET),  # resembles `/v1/jobs/{job}`
        ("POST /v1/control/gpus/release", Interface.TCP),
    ],
)
async def test_a_route_without_a_row_for_its_interface_is_refused(name, interface):
    records = Records()

    async def route(request):
        raise AssertionError("the route ran")

    assert await send(records, name, route, interface) == 403
    assert records.recorder.refusals_total[interface] == 1


@pytest.mark.parametrize(
    ("status", "is_dry_run", "count"),
    [(200, False, 1), (500, False, 1), (409, False, 0), (200, True, 0)],
)
async def test_only_changes_are_recorded_and_their_text_is_inert(status, is_dry_run, count):
    records = Records()

    async def route(request):
        set_subject(request, "a\x1b[2J\nb" + "c" * 10_000)
        if is_dry_run:
            set_unchanged(request)
        return Response(status_code=status)

    await send(records, "POST /v1/control/rules/pause", route)

    lines = [entry["line"] for entry in records.entries]
    assert lines == [event["reason"] for event in records.events.after(0)]
    assert len(lines) == count
    assert all(line.isprintable() and len(line) < 500 for line in lines)


async def test_a_flood_of_refusals_is_counted_but_hides_no_other_caller(autojump_clock):
    records = Records()
    refuse = records.recorder.record_refusal
    for number in range(1000):
        await refuse(Origin(Interface.TCP, address=f"client-{number}"), None)
        await refuse(Origin(Interface.SOCKET, "ana", 1000), None)
    await refuse(Origin(Interface.SOCKET, "ben", 1001), None)

    assert records.recorder.refusals_total == {"socket": 1001, "tcp": 1000, "peer": 0}
    assert len(records.entries) == 20 + 5 + 1
    assert records.entries[-1]["by"] == "ben"
    assert not records.events.after(0)

    await trio.sleep(WINDOW_SECONDS)
    await refuse(Origin(Interface.TCP, address="client-0"), None)
    assert records.entries[-1]["skipped_count"] == 980


@pytest.mark.parametrize(
    "target",
    [
        "/v1/jobs/../logs",
        "/v1/jobs/a%2F..%2F..%2Fcontrol%2Faudit",
        "/v1/jobs/a#/logs",
        "/v1/power/limits/..",
        "/v1/aiops?scope=cluster",
        "/status?x=1",
        "//status",
        "/status\n",
    ],
)
def test_no_spelling_of_a_path_leads_a_peer_to_another_route(target):
    assert match_forwarded("GET", target) is None
    assert not is_readable_by_peers(target)


def test_job_users_can_connect_on_a_file_system_without_acls(tmp_path, monkeypatch):
    def unsupported(*arguments):
        raise OSError(errno.EOPNOTSUPP, "Operation not supported")

    group = SimpleNamespace(gr_gid=os.getegid())
    monkeypatch.setattr(_socket_access.system, "find_group", lambda name: group)
    monkeypatch.setattr(os, "setxattr", unsupported)

    opened = open_control_socket(tmp_path)
    mode = stat.S_IMODE((tmp_path / "agent.sock").stat().st_mode)
    close_control_socket(opened, tmp_path)

    assert mode == 0o666


async def test_one_users_connections_do_not_evict_another_users(tmp_path):
    uids = iter([0, *[1000] * 10])
    app = App()

    @app.serve(Route("GET /", "", str, Role.READER))
    async def index(request):
        return Response()

    async def ask(stream):
        await stream.send_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")

    server = Server(app, places=4, caller_of=lambda _: Caller(pid=1, uid=next(uids), gid=0))
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "s"))
        listener.listen()
        async with trio.open_nursery() as nursery:
            await nursery.start(server.run, [listener])
            streams = []
            for _ in range(11):
                streams.append(await trio.open_unix_socket(tmp_path / "s"))
                await ask(streams[-1])

            await ask(streams[0])

            for stream in streams:
                await stream.aclose()
            nursery.cancel_scope.cancel()
