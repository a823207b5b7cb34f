"""Cluster alerts reach a receiver once per event, whichever nodes die. In virtual time."""

from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import msgspec
import pytest
import trio

from cluster.base.ids import NodeId
from cluster.base.members import MemberState
from cluster.transport.stream_frames import BODY_BYTES_MAX
from esnode.agent.alerts.sender import AlertSender, SenderState
from esnode.agent.alerts.tracker import (
    ANNOUNCED_MAX,
    TOO_MANY,
    AlertKey,
    AlertTracker,
    Observation,
    observe_cluster,
)
from esnode.agent.api.metrics import answer_metrics
from esnode.agent.api.snapshot_cache import SnapshotCache
from esnode.agent.insights import make_cluster_alerts
from esnode.config import Config
from esnode.control.alerts.delivery import make_receivers
from esnode.federation.peers import PeerNode, PeerRequestFailed
from tests.support.builders.cluster_known import R02, describe_cluster, known, member

URL = "https://hooks.example.com/secret"


def alert(code="gpu-fault", node="n9", severity="critical", message="GPU 0 fell off the bus"):
    fields = {"severity": severity, "code": code, "node": node, "rack": "r01", "subject": ""}
    return fields | {"message": message, "age_seconds": None, "next_step": "Drain it."}


class Site:
    """Nodes 1 to `count`, which all see the same `alerts`, and one alert receiver."""

    def __init__(self, nursery, count):
        self.nursery, self.count = nursery, count
        self.alerts, self.received, self.requests = [], [], 0
        self.running, self.scopes, self.starts = {}, {}, {}
        self.is_receiver_up, self.is_alertmanager, self.cut_off = True, False, set()

    def start(self, number, url=URL):
        self.starts[number] = self.starts.get(number, 0) + 1
        self.running[number] = None
        if url is None:
            return

        async def observe():
            return Observation([] if number in self.cut_off else self.alerts, lambda key: True)

        async def no_jobs(key):
            return []

        async def run(scope, sender):
            with scope:
                await sender.run()

        self.running[number] = AlertSender(
            url,
            Receiver(self),
            Peers(self, number),
            observe,
            lambda: "lab",
            lambda node_id: self.starts.get(node_id[0]),
            no_jobs,
        )
        self.scopes[number] = trio.CancelScope()
        self.nursery.start_soon(run, self.scopes[number], self.running[number])

    def kill(self, number):
        self.scopes[number].cancel()
        del self.running[number]

    def events(self):
        return [(one.labels["alertname"], one.status) for one in self.received]


class Receiver:
    error = ""

    def __init__(self, site):
        self._site, self.is_alertmanager = site, site.is_alertmanager

    async def deliver_some(self, batch):
        self._site.received += batch if self._site.is_receiver_up else []
        return len(batch) if self._site.is_receiver_up else 0, None


class Peers:
    def __init__(self, site, number):
        self._site, self._number = site, number

    def _peer(self, number):
        is_reachable = (number in self._site.cut_off) == (self._number in self._site.cut_off)
        is_here = number in self._site.running and is_reachable
        return PeerNode(
            node_id=NodeId(bytes([number]) * 16), name=f"n{number}", rack="r01", is_live=is_here
        )

    def own(self):
        return self._peer(self._number)

    def members(self):
        numbers = range(1, self._site.count + 1)
        return tuple(self._peer(number) for number in numbers if number != self._number)

    async def ask(self, node_id, kind, body):
        self._site.requests += 1
        assert len(body) <= BODY_BYTES_MAX
        assert b"secret" not in body
        if not self._peer(node_id[0]).is_live:
            raise PeerRequestFailed("connection refused")
        if (sender := self._site.running[node_id[0]]) is None:
            raise PeerRequestFailed("unknown request", is_refused=True)
        reply = sender.answer(self.own().node_id, msgspec.json.decode(body, type=SenderState))
        return msgspec.json.encode(reply or SenderState())


@asynccontextmanager
async def site_of(*urls, is_alertmanager=False):
    async with trio.open_nursery() as nursery:
        site = Site(nursery, len(urls))
        site.is_alertmanager = is_alertmanager
        for number, url in enumerate(urls, 1):
            site.start(number, url)
        await trio.sleep(61)
        yield site
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("dying", [(), (1,), (2,), (1, 2), (1, 2, 3)])
@pytest.mark.parametrize("down_seconds", [1, 12, 300])
async def test_event_is_sent_once_and_resolved_once_while_senders_die_and_return(
    autojump_clock, dying, down_seconds
):
    async with site_of(*[URL] * 5) as site:
        site.alerts = [alert()]
        await trio.sleep(150)
        for number in dying:
            site.kill(number)
        await trio.sleep(down_seconds)
        for number in dying:
            site.start(number)
            await trio.sleep(40)
        await trio.sleep(120)
        site.alerts = []
        await trio.sleep(120)

    assert site.events() == [("gpu-fault", "firing"), ("gpu-fault", "resolved")]


async def test_successor_sends_a_new_event_and_resolves_an_old_one(autojump_clock):
    async with site_of(URL, None, URL) as site:
        site.alerts = [alert()]
        await trio.sleep(60)
        site.kill(1)
        site.alerts = [alert("node-failed", "n1")]
        await trio.sleep(70)

    assert site.events() == [
        ("gpu-fault", "firing"),
        ("node-failed", "firing"),
        ("gpu-fault", "resolved"),
    ]


async def test_each_url_has_its_own_sender_and_other_nodes_are_asked_once(autojump_clock):
    async with site_of(*[None] * 40, "https://other.example.com", URL) as site:
        site.alerts, site.requests = [alert()], 0
        await trio.sleep(60)

    assert site.events() == [("gpu-fault", "firing")] * 2
    assert site.requests == 0


async def test_brief_alerts_and_notices_are_not_sent_and_flapping_is_one_event(autojump_clock):
    async with site_of(URL, URL) as site:
        site.alerts = [
            alert("node-failed", severity="warning"),
            alert("power-capped", severity="info"),
        ]
        await trio.sleep(55)
        for _ in range(5):
            site.alerts = [alert(message=f"at {trio.current_time()}")]
            await trio.sleep(30)
            site.alerts = []
            await trio.sleep(20)

    assert site.events() == [("gpu-fault", "firing")]


async def test_alert_waits_for_a_receiver_that_is_down_even_if_the_sender_dies(autojump_clock):
    async with site_of(URL, URL) as site:
        site.alerts, site.is_receiver_up = [alert()], False
        await trio.sleep(600)
        site.kill(1)
        site.is_receiver_up = True
        await trio.sleep(60)

    assert site.events() == [("gpu-fault", "firing")]


async def test_sender_that_returns_from_a_partition_resolves_what_the_others_sent(autojump_clock):
    async with site_of(URL, URL, URL) as site:
        site.cut_off = {1}
        await trio.sleep(60)
        site.alerts = [alert("node-failed", "n1")]
        await trio.sleep(60)
        site.cut_off, site.alerts = set(), []
        await trio.sleep(120)

    assert site.events() == [("node-failed", "firing"), ("node-failed", "resolved")]


async def test_alertmanager_gets_equal_repeats_from_any_sender(autojump_clock):
    async with site_of(URL, URL, is_alertmanager=True) as site:
        site.alerts = [alert()]
        await trio.sleep(100)
        site.kill(1)
        await trio.sleep(200)

    assert len(site.received) >= 5
    assert {
        (*one.labels.items(), one.description, one.started_unix_seconds) for one in site.received
    } == {(*site.received[0].labels.items(), "Drain it.", site.received[0].started_unix_seconds)}


async def test_large_outage_is_bounded_and_nothing_active_is_resolved(autojump_clock):
    async with site_of(URL, URL) as site:
        site.alerts = [alert("node-failed", f"{at:063}", message='"' * 900) for at in range(500)]
        await trio.sleep(300)
        assert len(site.received) == ANNOUNCED_MAX + 1
        assert site.received[-1].labels["alertname"] == TOO_MANY
        assert "440 more" in site.received[-1].summary
        site.alerts = []
        await trio.sleep(60)

    assert [one.status for one in site.received].count("resolved") == ANNOUNCED_MAX + 1


def test_warning_that_becomes_critical_is_sent_again():
    tracker, severities = AlertTracker(), []
    for now, severity in enumerate(["warning"] * 100 + ["critical"] * 100 + ["warning"] * 100):
        changes = tracker.changes(Observation([alert(severity=severity)], bool), now, now)
        tracker.confirm(changes)
        severities += [change.alert.severity for change in changes]

    assert severities == ["warning", "critical"]


def failed(number, **more):
    return replace(member(number, MemberState.FAILED, **more), status_age_seconds=90.0)


def test_dark_rack_is_one_event_and_a_dead_nodes_faults_stay_open():
    members = member(2), member(3), member(4), failed(5), failed(6, rack=R02), failed(7, rack=R02)

    seen = observe_cluster(describe_cluster(known(*members)))

    problems = {
        (one["code"], one["node"] or one["rack"])
        for one in seen.alerts
        if one["severity"] != "info"
    }
    assert problems == {("node-failed", "n5"), ("rack-dark", "r02")}
    assert not seen.is_visible(AlertKey("gpu-fault", "n5", "r01", ""))
    assert not seen.is_visible(AlertKey("rack-over-budget", "", "r02", ""))
    assert seen.is_visible(AlertKey("gpu-fault", "n2", "r01", ""))


def test_isolated_node_sends_one_alert_and_resolves_nothing_of_others():
    seen = observe_cluster(describe_cluster(known(failed(2), failed(3), failed(4))))

    assert [(one["code"], one["message"]) for one in seen.alerts if one["severity"] != "info"] == [
        ("node-isolated", "cannot reach n[2-4]")
    ]
    assert not seen.is_visible(AlertKey("rack-unprotected", "", "r01", ""))


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"cluster_alerts": "on"},
        {"alertmanager_url": (URL,)},
        {"alertmanager_url": (URL,), "alert_webhook_url": (URL + "2",)},
        {"alert_webhook_url": (URL,), "cluster_alerts": "off"},
    ],
)
def test_upgrade_sends_nothing_new_to_a_site_with_an_alertmanager(settings):
    config = Config(**settings)
    assert make_cluster_alerts(config, make_receivers(config), None, None, None) is None


@pytest.mark.parametrize(
    ("mode", "header", "is_left"),
    [
        ("auto", b"x-prometheus-scrape-timeout-seconds", True),
        ("auto", b"user-agent", False),
        ("on", b"x-prometheus-scrape-timeout-seconds", False),
    ],
)
async def test_upgrade_leaves_the_alerts_of_a_scraped_agent_to_prometheus(
    autojump_clock, mode, header, is_left
):
    cache = SnapshotCache(run_id="run")
    cache.latest = SimpleNamespace(exposition=SimpleNamespace(body=lambda **_: b""))
    config = Config(alert_webhook_url=(URL,), cluster_alerts=mode)
    alerts = make_cluster_alerts(
        config,
        make_receivers(config),
        cache,
        SimpleNamespace(serve=lambda call, handler: None, incarnation_of=None),
        None,
    )
    scope = {"method": "GET", "query_string": b"", "headers": [(header, b"10")]}

    async def discard(message):
        await trio.lowlevel.checkpoint()

    await answer_metrics(cache, scope, discard)

    assert alerts.status()[0]["is_left_to_prometheus"] == is_left
    if is_left:
        assert await alerts._observe() is None
    await trio.sleep(601)
    assert not alerts.status()[0]["is_left_to_prometheus"]
