"""A command waits longer for a stalled agent if its request changes something than if it only
reads.
"""

from types import SimpleNamespace

import pytest

from esnode import client
from esnode.client.routes import fetch
from esnode.model.routes.jobs import JOB, STOP_JOB
from esnode.sdk.base.plan import apply
from esnode.sdk.base.progress import poll
from esnode.sdk.base.session import Session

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


def applied(execute):
    plan = SimpleNamespace(_journal={}, _execute=lambda run: execute())
    return apply(Session(ENDPOINT), plan, timeout_seconds=0)


def test_read_between_the_steps_of_a_plan_outlasts_a_stall():
    assert applied(lambda: fetch(ENDPOINT, JOB, "1") == {"id": "1"}).is_confirmed


def test_wait_within_a_plan_does_not_outlast_its_deadline():
    def wait():
        is_done, _ = poll(lambda: (bool(fetch(ENDPOINT, JOB, "1")), ""), 0, None)
        return is_done

    assert not applied(wait).is_confirmed
