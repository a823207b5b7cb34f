"""The MQTT client against Mosquitto."""

import json
import ssl

import pytest
from paho.mqtt import publish

from esnode.base.clock import unix_seconds
from tests.support.builders.home_made_ca import HomeMadeCa
from tests.support.builders.meters import table
from tests.support.harness.agent.agents import wait_until
from tests.support.harness.third_party.meter_servers import SECRET, mosquitto, poll_once, polling

pytestmark = pytest.mark.peers
LOGIN = {"username": "esnode", "password": SECRET}


@pytest.fixture
def broker(tmp_path):
    with mosquitto(tmp_path) as server:
        yield server


def send(broker, topic, message, **options):
    payload = message if isinstance(message, bytes) else json.dumps(message)
    publish.single(topic, payload, 1, hostname="127.0.0.1", port=broker.port, auth=LOGIN, **options)


def meter(broker, **keys):
    return table("mqtt", broker.port, mappings="a:power:watts", **LOGIN) | keys


def soon(condition):
    wait_until(condition, seconds=20, why="the message arrives")


def test_topics_are_summed_only_when_each_has_a_live_message(broker):
    send(broker, "a", 111, retain=True)
    with polling(meter(broker, mappings="a:power:W, b:power:kW:$.phases[1].p")) as poll:
        assert poll().state == "pending"
        send(broker, "b", {"phases": [{}, {"p": "1.5"}]})
        assert poll().watts is None
        send(broker, "a", 500)
        soon(lambda: poll().watts == 2000)


def test_a_retained_message_counts_only_with_a_recent_timestamp(broker):
    send(broker, "a", {"value": 700, "timestamp": 1000 * (unix_seconds() - 20)}, retain=True)
    send(broker, "b", 111, retain=True)
    with polling(meter(broker)) as poll:
        soon(lambda: poll().watts == 700)
        assert poll().age_seconds >= 20
    with polling(meter(broker, mappings="b:power:W", interval="0.1s", max_age="0.5s")) as poll:
        soon(lambda: poll().state != "pending")
        assert "except retained" in poll().reason


def test_a_bad_message_replaces_a_good_value(broker):
    old = {"value": 5, "timestamp": "2020-01-01T00:00:00Z"}
    future = {"value": 5, "timestamp": unix_seconds() + 3600}
    huge = {"value": 5, "padding": "x" * 70_000}
    with polling(meter(broker)) as poll:
        poll()
        for bad in (old, future, huge, b"NaN", b"\xff", b"[" * 50_000, 10**400, -1, True, {}, b""):
            send(broker, "a", 700)
            soon(lambda: poll().watts == 700)
            send(broker, "a", bad)
            soon(lambda: poll().watts is None)


def test_a_silent_publisher_goes_stale_and_a_broker_restart_is_survived(broker):
    with polling(meter(broker, interval="0.1s", max_age="1s")) as poll:
        for watts in (700, 800):
            soon(lambda watts=watts: send(broker, "a", watts) or poll().watts == watts)
            soon(lambda: poll().state == "stale")
            broker.stop()
            soon(lambda: poll().state == "unreachable")
            broker.start()


def test_sensors_with_wildcards_give_one_value_per_topic(broker):
    send(broker, "hall/1/air", {"data": {"t": -35}}, retain=True)
    send(broker, "hall/2/air", {"data": {"t": 240}}, retain=True)
    send(broker, "hall/2/door", {"open": True}, retain=True)
    mappings = "hall/+/air:temperature:celsius:data.t:0.1,hall/+/door:other:state:open:1.0"
    expected = {"hall/1/air": -3.5, "hall/2/air": 24, "hall/2/door": 1}
    with polling(meter(broker, role="sensor", topics="hall/#", mappings=mappings)) as poll:
        soon(lambda: {point.name: point.value for point in poll().points} == expected)


def test_wrong_password_is_reported_as_denied(broker):
    assert poll_once(meter(broker, password="hunter2-wrong")).state == "denied"


# After a failed handshake, paho leaves its socket to the garbage collector.
@pytest.mark.filterwarnings("ignore:unclosed <ssl.SSLSocket:ResourceWarning")
def test_mutual_tls_requires_a_client_certificate(tmp_path):
    authority = HomeMadeCa(tmp_path / "ca")
    ca, pem = authority.path, authority.issue()
    publisher = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    publisher.load_verify_locations(ca)
    publisher.load_cert_chain(pem)
    settings = f"cafile {ca}", f"certfile {pem}", f"keyfile {pem}", "require_certificate true"
    with mosquitto(tmp_path, *settings) as broker:
        assert "TLS" in poll_once(meter(broker)).reason
        assert "ca_cert_path" in poll_once(meter(broker, use_tls="true")).reason
        assert poll_once(meter(broker, ca_cert_path=ca)).state == "unreachable"
        with polling(meter(broker, ca_cert_path=ca, client_cert_path=pem)) as poll:
            poll()
            send(broker, "a", 700, tls=publisher)
            soon(lambda: poll().watts == 700)
