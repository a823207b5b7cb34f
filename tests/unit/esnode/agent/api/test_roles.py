"""Tests which user may call which API route, over the Unix socket, over TCP or through a peer.

Also tests which user the audit log names for a change.
"""

import os
from types import SimpleNamespace

import httpx
import pytest

from esnode.agent.api.access import guard, requests
from esnode.agent.api.control_socket import Caller
from esnode.agent.api.web import App, Response
from esnode.base.user_directory import UserLookupTimeout
from esnode.model.routes.route import Interface, Role, Route
from esnode.model.routes.table import ROUTES, is_readable_by_peers, match_forwarded, match_route
from tests.unit.esnode.agent.api.test_api_access import Records

ROOT, AGENT, OPERATOR, USER, UNRESOLVED = 0, 990, 1000, 1001, 1002
CALLERS = {ROOT, OPERATOR, USER, UNRESOLVED}


def scope_of(uid, **more):
    state = {} if uid is None else {"caller": Caller(pid=1, uid=uid, gid=uid)}
    return {"state": state, **more}


@pytest.fixture(autouse=True)
def accounts(monkeypatch):
    async def is_member(caller, group):
        if caller.uid == UNRESOLVED:
            raise UserLookupTimeout("the directory does not answer")
        return caller.uid == OPERATOR

    async def name_of(uid):
        return f"user{uid}"

    monkeypatch.setattr(os, "geteuid", lambda: ROOT)
    monkeypatch.setattr(guard, "is_member", is_member)
    monkeypatch.setattr(guard, "name_of", name_of)
    monkeypatch.setattr(requests, "name_of", name_of)


@pytest.fixture
def call(monkeypatch):
    """Return a function that calls an in-memory route with the given access rules, and returns the
    HTTP status and the audit records.
    """

    async def call_route(
        scope, role, interface=Interface.SOCKET, *, status=200, method="POST", **columns
    ):
        name = f"{method} /test"
        monkeypatch.setitem(ROUTES, name, Route(name, "", str, role, **columns))
        app, records = App(), Records()

        async def handle(request):
            return Response("", status)

        async def as_caller(original, receive, send):
            await app(original | scope, receive, send)

        app.add_route("/test", handle, [method])
        guard.protect(app, interface, records.recorder)
        request = httpx.Request(method, "http://localhost/test")
        response = await httpx.ASGITransport(as_caller).handle_async_request(request)
        return response.status_code, records

    return call_route


@pytest.mark.parametrize(
    ("agent_uid", "role", "columns", "allowed"),
    [
        (ROOT, Role.READER, {}, {*CALLERS, None}),
        (ROOT, Role.READER, {"on_socket": False}, set()),
        (ROOT, Role.JOB_USER, {}, CALLERS),
        (ROOT, Role.NODE_OPERATOR, {}, {ROOT, OPERATOR}),
        (ROOT, Role.ROOT, {"unprivileged_agent_role": Role.NODE_OPERATOR}, {ROOT}),
        (AGENT, Role.ROOT, {"unprivileged_agent_role": Role.NODE_OPERATOR}, {ROOT, OPERATOR}),
        (AGENT, Role.JOB_OWNER, {}, CALLERS),
        (USER, Role.ROOT, {}, {ROOT, USER}),
    ],
)
async def test_socket_admits_exactly_the_role(call, monkeypatch, agent_uid, role, columns, allowed):
    monkeypatch.setattr(os, "geteuid", lambda: agent_uid)

    for uid in (*CALLERS, None):
        status, _ = await call(scope_of(uid), role, **columns)
        assert status == (200 if uid in allowed else 403), uid


@pytest.mark.parametrize(
    ("role", "uid", "expected"),
    [(Role.READER, None, 200), (Role.JOB_USER, None, 403), (Role.JOB_USER, USER, 200)],
)
async def test_tcp_needs_the_token_for_more_than_reading(call, role, uid, expected):
    status, _ = await call(scope_of(uid), role, Interface.TCP, on_tcp=True)

    assert status == expected


@pytest.mark.parametrize(("forwarded_role", "expected"), [(None, 403), (Role.JOB_OWNER, 200)])
async def test_forwarded_request_needs_a_forwarded_role(call, forwarded_role, expected):
    status, _ = await call(
        {requests.AUTHORIZED_AS: "ada"}, Role.JOB_OWNER, forwarded_role=forwarded_role
    )

    assert status == expected


@pytest.mark.parametrize(
    ("status", "change", "entry_count", "refusal_count"),
    [(200, "changed it", 1, 0), (200, None, 0, 0), (400, "changed it", 0, 0), (401, None, 1, 1)],
)
async def test_changes_and_refusals_are_recorded(call, status, change, entry_count, refusal_count):
    _, records = await call(scope_of(USER), Role.JOB_USER, status=status, change=change)

    assert len(records.entries) == entry_count
    assert all("user1001" in str(entry) for entry in records.entries)
    assert records.recorder.refusals_total[Interface.SOCKET] == refusal_count


async def test_only_a_change_wakes_the_agent(call, monkeypatch):
    wakes = []
    monkeypatch.setattr(guard, "wake_agent", lambda: wakes.append(1))

    await call({}, Role.READER, method="GET")
    assert not wakes
    await call({}, Role.READER)
    assert wakes


@pytest.mark.parametrize(
    ("scope", "interface", "text"),
    [
        (scope_of(USER, client=("192.0.2.1", 9)), Interface.TCP, "user1001 at 192.0.2.1"),
        (scope_of(USER, client=("192.0.2.1", 9)), Interface.SOCKET, "user1001"),
        (scope_of(None, client=("192.0.2.1", 9)), Interface.TCP, "a client at 192.0.2.1"),
        (scope_of(None), Interface.TCP, "an unknown caller"),
        (scope_of(ROOT) | {requests.AUTHORIZED_AS: "ada"}, Interface.SOCKET, "ada"),
    ],
)
async def test_origin_names_the_caller(scope, interface, text):
    assert str(await requests.origin_of(scope, interface)) == text


@pytest.mark.parametrize(("uid", "name"), [(USER, "user1001"), (None, "somebody")])
async def test_caller_always_has_a_name(uid, name):
    assert await requests.caller_name(SimpleNamespace(scope=scope_of(uid))) == name


@pytest.mark.parametrize(
    ("method", "target", "is_forwarded"),
    [
        ("GET", "/v1/aiops", True),
        ("GET", "/v1/aiops?scope=cluster", False),
        ("GET", "/v1/jobs/abc/logs?tail=5", True),
        ("GET", "/v1/jobs/abc/logs?tail=/", False),
        ("POST", "/v1/jobs/abc/stop", True),
        ("POST", "/v1/control/cluster/join", False),
    ],
)
def test_only_declared_requests_are_forwarded(method, target, is_forwarded):
    assert (match_forwarded(method, target) is not None) == is_forwarded


def test_peers_read_only_declared_routes_and_queries():
    assert is_readable_by_peers("/v1/control/rules")
    assert not is_readable_by_peers("/v1/control/rules?other=1")
    assert not is_readable_by_peers("/v1/jobs/abc/logs")


def test_match_has_the_parameters_of_the_path():
    assert match_route("HEAD", "/v1/jobs/abc/logs").parameters == {"job": "abc"}
