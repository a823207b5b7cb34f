"""MQTT subscriber. The library's thread receives messages; a poll returns the latest values.

A *mapping* is a `PointSpec` whose `address` is a topic filter and whose `encoding` is the dotted
path of the value in the JSON payload. A *retained* message is one that the broker stored earlier
and delivers on subscription; without a timestamp, its age is unknown.
"""

import contextlib
import json
import logging
import secrets
import threading
from datetime import datetime
from typing import Any

from paho.mqtt.client import Client, MQTTMessage, topic_matches_sub
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.reasoncodes import ReasonCode

from cluster.base.structs import replace
from cluster.power.meter import MeterState
from esnode.base.clock import monotonic_seconds, unix_seconds
from esnode.drivers.meters.base import (
    MeterError,
    lookup,
    make_point,
    number_of,
    reveal,
    tls_context,
)
from esnode.drivers.meters.spec import POINTS_MAX, MeterSpec, MqttOptions, PointSpec
from esnode.model.readings.meters import Point

logging.getLogger("paho").setLevel(logging.CRITICAL)  # it would log every failed connection

PAYLOAD_BYTES_MAX = 64 << 10
TOPIC_CHARACTERS_MAX = 256
KEEPALIVE_SECONDS = 15
MILLISECONDS_MIN = 1e11
"""A larger Unix timestamp is in milliseconds."""
DENIED_CODES = (134, 135)
"""Bad user name or password; not authorized."""


class MqttClient:
    """Keeps the latest value of each mapped topic."""

    def __init__(self, spec: MeterSpec, options: MqttOptions) -> None:
        self._spec = spec
        self._options = options
        self._client: Client | None = None
        self._answered = threading.Event()
        """Set once the broker has confirmed the subscriptions, or the connection has failed."""
        self._error: MeterError | None = None
        self._connected_at = 0.0
        self._has_ignored_retained = False
        self._lock = threading.Lock()
        self._latest: dict[tuple[PointSpec, str], tuple[Point, float]] = {}
        """The value and its time, by mapping and topic."""

    def read(self) -> list[Point]:
        """Return the latest values, and an unknown point for each mapping that has had no message.

        Raises `MeterError` as pending while needed values are missing and the connection is younger
        than `max_age`.
        """
        if self._client is None:
            self._connect()
        if self._error is not None:
            raise self._error
        with self._lock:
            latest = dict(self._latest)
            now = monotonic_seconds()
        points = [replace(point, age_seconds=now - at) for point, at in latest.values()]
        received = {mapping for mapping, _ in latest}
        reason = "no message received; check the topic and the broker's ACL"
        if self._has_ignored_retained:
            reason = "no message received, except retained ones of unknown age"
        waiting = [
            replace(make_point(spec, None, reason), name=self._name(spec, spec.address))
            for spec in self._options.points
            if spec not in received
        ]

        is_ready = bool(points) and (
            self._spec.role == "sensor" or all(point.sensor_type != "power" for point in waiting)
        )
        if not is_ready and now - self._connected_at < self._spec.max_age_seconds:
            raise MeterError(MeterState.PENDING, f"connected; {waiting[0].name}: {reason}")
        return points + waiting

    def close(self) -> None:
        """Disconnect and stop the library's thread."""
        client = self._client
        self._client = None
        if client is not None:
            client.disconnect()
            client.loop_stop()

    def _connect(self) -> None:
        spec = self._spec
        options = self._options
        client = Client(
            CallbackAPIVersion.VERSION2,
            client_id=options.client_id or f"esnode-{secrets.token_hex(8)}",
            reconnect_on_failure=False,  # the next poll reconnects, and rereads the secrets
        )
        client.suppress_exceptions = True  # a topic that is not UTF-8 must not end the thread
        client.connect_timeout = spec.timeout_seconds
        if options.username:
            client.username_pw_set(options.username, reveal(options.password) or None)
        if options.tls is not None:
            client.tls_set_context(tls_context(options.tls))
        client.on_connect = self._on_connect
        client.on_disconnect = self._on_disconnect
        client.on_subscribe = self._on_subscribe
        client.on_message = self._on_message
        self._error = None
        self._connected_at = monotonic_seconds()
        self._answered.clear()
        client.connect(spec.host, spec.port, KEEPALIVE_SECONDS)
        client.loop_start()
        self._client = client
        if not self._answered.wait(spec.timeout_seconds):
            raise TimeoutError

    def _fail(self, state: MeterState, message: str) -> None:
        self._error = self._error or MeterError(state, message)
        self._answered.set()

    def _on_connect(
        self, client: Client, _data: Any, _flags: Any, code: ReasonCode, _: Any
    ) -> None:
        if code.value in DENIED_CODES:
            self._fail(MeterState.DENIED, "authentication failed; check username and password")
        elif code.is_failure:
            self._fail(MeterState.UNREACHABLE, f"the broker refused the connection: {code}")
        else:
            client.subscribe([(topic, self._options.qos) for topic in self._options.topics])

    def _on_subscribe(
        self, _client: Client, _data: Any, _id: int, codes: list[ReasonCode], _: Any
    ) -> None:
        if any(code.is_failure for code in codes):
            self._fail(MeterState.DENIED, "the broker refused a subscription; check its ACL")
        self._answered.set()

    def _on_disconnect(self, *_: Any) -> None:
        advice = "check the TLS settings, and that no other node uses the same client_id"
        self._fail(MeterState.UNREACHABLE, f"the broker closed the connection; {advice}")

    def _on_message(self, _client: Client, _data: Any, message: MQTTMessage) -> None:
        """Store the values of a message for each mapping whose topic it matches."""
        topic = message.topic
        document = _decode(message.payload)
        if len(topic) > TOPIC_CHARACTERS_MAX or not topic.isprintable():
            return
        sent_at = _timestamp(lookup(document, *self._options.timestamp_path.split(".")))
        # A retained message without a timestamp may be of any age, so no power may rest on it.
        if sent_at is None and message.retain and self._spec.role != "sensor":
            self._has_ignored_retained = True
            return
        # A timestamp far in the future is as unreliable as an old one.
        taken_at = monotonic_seconds() - (0.0 if sent_at is None else abs(unix_seconds() - sent_at))
        for mapping in self._options.points:
            if topic_matches_sub(mapping.address, topic):
                is_nested = isinstance(document, dict | list)
                raw = lookup(document, *mapping.encoding.split(".")) if is_nested else document
                point = make_point(mapping, raw, f"the message has no number at {mapping.encoding}")
                point = replace(point, name=self._name(mapping, topic))
                self._store((mapping, topic), point, taken_at)

    def _store(self, key: tuple[PointSpec, str], point: Point, taken_at: float) -> None:
        with self._lock:
            self._latest[key] = point, taken_at
            if len(self._latest) > POINTS_MAX:
                del self._latest[
                    min(self._latest, key=lambda candidate: self._latest[candidate][1])
                ]

    def _name(self, mapping: PointSpec, topic: str) -> str:
        """Name a value by its topic, and by its JSON path if the topic has several values."""
        count = sum(topic_matches_sub(spec.address, topic) for spec in self._options.points)
        return f"{topic}:{mapping.encoding}" if count > 1 else topic


def _decode(payload: bytes | bytearray) -> object:
    try:
        return json.loads(payload) if len(payload) <= PAYLOAD_BYTES_MAX else None
    except ValueError, RecursionError:
        return None


def _timestamp(raw: object) -> float | None:
    """Parse Unix seconds or milliseconds, or ISO 8601 with a time zone."""
    if (number := number_of(raw)) is not None:
        return number / 1000 if number > MILLISECONDS_MIN else number
    with contextlib.suppress(ValueError, OverflowError):
        if isinstance(raw, str) and (time := datetime.fromisoformat(raw)).tzinfo:
            return time.timestamp()
    return None
