"""A route's method decides how long a command waits for a stalled agent."""

import pytest

from esnode import client
from esnode._fetch import fetch
from esnode.readings._routes.jobs import JOB, STOP_JOB

STALL_SECONDS = 10
ENDPOINT = client.url_endpoint("http://127.0.0.1:1")


@pytest.fixture(autouse=True)
def stalled_agent(monkeypatch):
    def answer(endpoint, target, *, timeout_seconds, **_):
        if timeout_seconds < STALL_SECONDS:
            raise client.AgentUnreachable("did not answer")
        return {"id": "1"}

    monkeypatch.setattr(client, "request_document", answer)


def test_change_outlasts_a_stall():
    assert fetch(ENDPOINT, STOP_JOB, "1") == {"id": "1"}


@pytest.mark.parametrize(("route", "options"), [(JOB, {}), (STOP_JOB, {"timeout_seconds": 5})])
def test_read_or_a_stated_timeout_gives_up_sooner(route, options):
    with pytest.raises(client.AgentUnreachable):
        fetch(ENDPOINT, route, "1", **options)
