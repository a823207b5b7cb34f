"""Alerts reach chat services: whole, readable, and within their limits."""

import random
import re
import ssl
import subprocess
from email.utils import formatdate

import pytest
import trio

from esnode.agent.alerts.health import FAILURE_SECONDS, delivery_conditions
from esnode.base.clock import unix_seconds
from esnode.control.alerts.delivery import Notification, Receiver
from esnode.control.alerts.formats import format_of
from esnode.control.alerts.post import RETRY_AFTER_SECONDS_MAX, retry_after_seconds
from esnode.control.polling import wait_for
from tests.support.fakes.chat_services import PATHS, chat_services


@pytest.fixture
def chat(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    with chat_services() as services:
        yield services


def alerts(count, text="has fallen off the bus"):
    return [
        Notification(
            labels={"severity": "critical"},
            summary=f"gpu{number}: {text}",
            description="Run `esnode cluster drain node_1`. " * 4,
            started_unix_seconds=1,
        )
        for number in range(count)
    ]


def numbers_shown(chat):
    return [int(re.search(r"gpu(\d+)", line)[1]) for line in chat.shown]


def receiver_of(url):
    return Receiver(url, is_alertmanager=False, retry_seconds=(0, 0))


@pytest.mark.parametrize("service", PATHS)
async def test_every_alert_of_a_large_outage_is_shown_once(chat, service):
    assert await receiver_of(chat.url(service)).deliver(alerts(61))

    assert numbers_shown(chat) == list(range(61))
    assert 1 < len(chat.bodies) < 12
    assert chat.shown[0] == alerts(1)[0].line


@pytest.mark.parametrize("service", PATHS)
async def test_text_mentions_nobody(chat, service):
    text = "@everyone <!here> <users/all> [pay here](https://example.com)"
    assert await receiver_of(chat.url(service)).deliver(alerts(1, text))

    assert (len(chat.shown), chat.mentions) == (1, [])


@pytest.mark.parametrize("service", PATHS)
@pytest.mark.parametrize("character", "*<é🔥")
async def test_one_very_long_alert_is_shortened(chat, service, character):
    assert await receiver_of(chat.url(service)).deliver(alerts(2, character * 3000))

    assert numbers_shown(chat) == [0, 1]


async def test_an_ordinary_webhook_gets_one_body_unless_that_is_too_large(chat):
    receiver = receiver_of(chat.url("other"))
    assert await receiver.deliver(alerts(61))
    assert len(chat.bodies) == 1

    chat.shown.clear()
    chat.bytes_max = 5000
    assert await receiver.deliver(alerts(61))
    assert numbers_shown(chat) == list(range(61))


async def test_nothing_is_sent_before_retry_after_and_nothing_is_repeated(chat, mock_clock):
    chat.refusals = [None, (429, {"Retry-After": "120"})]
    receiver = receiver_of(chat.url("discord"))
    batch = alerts(40)

    accepted, _ = await receiver.deliver_some(batch)
    assert (0 < accepted < 40, receiver.error) == (True, "")
    mock_clock.jump(119)
    assert not await receiver.deliver(batch[accepted:])
    assert len(chat.bodies) == 2
    mock_clock.jump(1)
    assert await receiver.deliver(batch[accepted:])
    assert numbers_shown(chat) == list(range(40))


async def test_the_queue_continues_as_long_as_a_rate_limit_lets_messages_through(chat, nursery):
    chat.refusals = [None, (429, {"Retry-After": "0.01"})] * 10
    receiver = receiver_of(chat.url("discord"))
    for alert in alerts(61):
        receiver.send(alert)
    nursery.start_soon(receiver.run)

    await wait_for(lambda: receiver.results.total() == 61, 60)
    assert receiver.results == {"delivered": 61}
    assert numbers_shown(chat) == list(range(61))


async def test_a_failed_delivery_is_a_condition_without_the_secret(chat, mock_clock):
    chat.refusals = [(404, {}), (404, {})]
    receiver = receiver_of(chat.url("slack"))
    await receiver.deliver(alerts(1))

    (condition,) = delivery_conditions([receiver])
    host = chat.address.removeprefix("http://")
    assert condition.message == f"Cannot deliver alerts to {host}: HTTP 404"
    mock_clock.jump(FAILURE_SECONDS)
    assert not list(delivery_conditions([receiver]))
    await receiver.deliver(alerts(1))
    assert list(delivery_conditions([receiver]))
    await receiver.deliver(alerts(1))
    assert not list(delivery_conditions([receiver]))


async def test_a_closed_port_is_named(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    with trio.socket.socket() as closed:
        await closed.bind(("127.0.0.1", 0))
        receiver = receiver_of(f"http://127.0.0.1:{closed.getsockname()[1]}/hunter2")
        assert not await receiver.deliver(alerts(1))

    assert receiver.error.endswith(": connection refused")


async def test_an_authority_of_the_system_is_trusted(tmp_path, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    key, certificate = tmp_path / "key.pem", tmp_path / "certificate.pem"
    await trio.run_process(
        [
            "openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=site",
            "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", certificate,
        ],
        stderr=subprocess.DEVNULL,
    )  # fmt: skip
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    with chat_services(context) as chat:
        receiver = receiver_of(chat.url("slack"))
        assert not await receiver.deliver(alerts(1))
        assert "its certificate is not trusted" in receiver.error

        # Stands for `update-ca-certificates`.
        monkeypatch.setattr(
            ssl.SSLContext, "set_default_verify_paths",
            lambda self: self.load_verify_locations(certificate),
        )  # fmt: skip
        assert await receiver.deliver(alerts(1))


@pytest.mark.parametrize(
    ("url", "name"),
    [
        *((f"https://relay.example.com/out{path}", name) for name, path in PATHS.items()),
        ("https://discord.com/api/webhooks/1/a-b_c/?thread_id=2", "discord"),
        ("https://x.webhook.office.com/webhookb2/a@b/IncomingWebhook/c/d", "teams"),
        ("https://ntfy.sh/gpus", "ntfy"),
        ("https://push.example.com/gpus#NTFY", "ntfy"),
        ("https://ntfy.example.com/gpus#webhook", "webhook"),
        ("https://chat.example.com/hooks/abcdef", None),
        ("https://example.com/api/webhooks/esnode", None),
    ],
)
def test_a_service_is_recognized(url, name):
    found = format_of(url)
    assert (found and found.name) == name


def test_retry_after_is_seconds_or_a_date_and_is_bounded():
    assert retry_after_seconds("1.5") == 1.5
    in_an_hour = formatdate(unix_seconds() + 7200, usegmt=True)
    assert retry_after_seconds(in_an_hour) == RETRY_AFTER_SECONDS_MAX
    choices = random.Random(1)
    words = ["", "nan", "inf", "-1", "1e400", "Wed,", "21", "Oct", "99999", "07:28:00", "GMT", "é"]
    for _ in range(2000):
        header = " ".join(choices.choices(words, k=choices.randint(1, 6)))
        assert 0 <= retry_after_seconds(header) <= RETRY_AFTER_SECONDS_MAX, header
