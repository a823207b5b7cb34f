"""Alerts are sent to a webhook with a bounded number of retries, from a bounded queue."""

import json
from functools import partial

import pytest
import trio

from esnode.control.alerts.delivery import QUEUE_MAX, Notification, Receiver
from esnode.control.polling import wait_for

ALERT = Notification(
    labels={"severity": "info"}, summary="<!here>", description="", started_unix_seconds=1
)


@pytest.mark.parametrize(
    ("statuses", "result"),
    [([503, 429, 200], "delivered"), ([500] * 3, "dropped"), ([404], "dropped")],
)
async def test_retries_are_bounded(nursery, monkeypatch, statuses, result):
    monkeypatch.setenv("no_proxy", "*")
    bodies = []

    async def respond(stream):
        request = b""
        while not request.endswith(b"]}"):
            request += await stream.receive_some()
        bodies.append(json.loads(request.partition(b"\r\n\r\n")[2]))
        await stream.send_all(b"HTTP/1.0 %d X\r\n\r\n" % statuses[len(bodies) - 1])

    (listener,) = await nursery.start(partial(trio.serve_tcp, respond, 0, host="127.0.0.1"))
    url = f"http://user:secret@127.0.0.1:{listener.socket.getsockname()[1]}/secret"
    receiver = Receiver(url, is_alertmanager=False, retry_seconds=(0, 0))
    receiver.send(ALERT)
    nursery.start_soon(receiver.run)
    await wait_for(lambda: receiver.results, 60)
    assert (receiver.results, len(bodies)) == ({result: 1}, len(statuses))
    assert "&lt;!here&gt;" in bodies[0]["text"]
    assert bool(receiver.error) == (result == "dropped")
    assert "secret" not in receiver.error


def test_the_queue_is_bounded():
    receiver = Receiver("http://unused.invalid", is_alertmanager=True)
    for _ in range(QUEUE_MAX + 2):
        receiver.send(ALERT)
    assert receiver.results == {"dropped": 2}
