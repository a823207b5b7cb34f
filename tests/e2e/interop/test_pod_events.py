"""Pod events from a real Kubernetes API server, from list-and-watch to a root cause."""

import itertools
import json
from collections import defaultdict
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import trio
from structlog.testing import capture_logs

from esnode.base.clock import unix_seconds
from esnode.control.schedulers.kubernetes import client, reflector
from esnode.control.schedulers.kubernetes.client import KubernetesClient, KubernetesError
from esnode.control.schedulers.kubernetes.pods import PodWatch
from esnode.control.schedulers.kubernetes.settings import KubernetesSettings
from tests.support.harness.agent.agents import running_agent, wait_until
from tests.support.harness.cluster.hosts import until
from tests.support.harness.control.policy_agents import esnode
from tests.support.harness.third_party.kubernetes import control_plane

pytestmark = pytest.mark.peers

PODS, EVENTS = "/api/v1/pods", "/api/v1/events"
LONG_AGO = "2020-01-01T00:00:00Z"
NUMBERS = itertools.count()


def now():
    return datetime.fromtimestamp(unix_seconds(), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


class Node:
    """A node name and service account for one test, and the requests of that node's kubelet."""

    def __init__(self, cluster, folder):
        self.cluster, self.name = cluster, f"node{next(NUMBERS)}"
        self.token_path = folder / "token"
        cluster.apply({"apiVersion": "v1", "kind": "Node", "metadata": {"name": self.name}})
        cluster.kubectl("create", "serviceaccount", self.name)
        self.issue_token()

    def issue_token(self):
        self.token_path.write_text(self.cluster.kubectl("create", "token", self.name))

    def grant(self, verbs="list,watch"):
        role, create = f"role{next(NUMBERS)}", partial(self.cluster.kubectl, "create")
        create("clusterrole", role, f"--verb={verbs}", "--resource=pods,events")
        account = f"--serviceaccount=default:{self.name}"
        create("clusterrolebinding", role, f"--clusterrole={role}", account)

    def add_pod(self, node_name=None):
        name = f"train{next(NUMBERS)}"
        container = {"name": "main", "image": "x", "resources": {"limits": {"nvidia.com/gpu": 1}}}
        spec = {"nodeName": node_name or self.name, "containers": [container]}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
        self.cluster.apply(pod)
        metadata = self.cluster.get("pod", name)["metadata"]
        return {key: metadata[key] for key in ("namespace", "name", "uid")}

    def warn(self, pod, reason, **fields):
        event = {
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"name": f"{pod['name']}.{reason.lower()}"},
            "involvedObject": {"kind": "Pod", **pod},
            "type": "Warning",
            "reason": reason,
            "message": "password=s3cret",
        }
        self.cluster.apply(event | fields)

    def crash(self, pod, reason, at):
        state = {"terminated": {"exitCode": 137, "reason": reason, "finishedAt": at}}
        patch = json.dumps(
            {"status": {"containerStatuses": [{"name": "main", "lastState": state}]}}
        )
        self.cluster.kubectl("patch", "pod", pod["name"], "--subresource=status", "-p", patch)


class Relay:
    """A TCP load balancer in front of the API server."""

    def __init__(self, port):
        self.port, self.is_up, self.connections = port, True, []

    def fail(self):
        self.is_up = False
        for connection in self.connections:
            connection.cancel()

    async def serve(self, near):
        async def copy(source, sink):
            with suppress(trio.BrokenResourceError):
                async for data in source:
                    await sink.send_all(data)
            nursery.cancel_scope.cancel()

        far = await trio.open_tcp_stream("127.0.0.1", self.port)
        async with far, trio.open_nursery() as nursery:
            if self.is_up:
                self.connections.append(nursery.cancel_scope)
                nursery.start_soon(copy, near, far)
                nursery.start_soon(copy, far, near)


class ObservedClient(KubernetesClient):
    """Records how watches fail, and delays the requests in `paused`."""

    def __init__(self, settings):
        super().__init__(settings)
        self.paused, self.attempted, self.failures = set(), set(), defaultdict(list)
        self.watching = set()

    async def request(self, method, path, **options):
        await until(lambda: ("list", path) not in self.paused, seconds=60)
        return await super().request(method, path, **options)

    async def watch(self, path, params, handle, on_accepted):
        def accept():
            self.watching.add(path)
            on_accepted()

        self.attempted.add(path)
        await until(lambda: ("watch", path) not in self.paused, seconds=60)
        try:
            await super().watch(path, params, handle, accept)
        except KubernetesError as error:
            self.failures[path].append(error.status)
            raise
        finally:
            self.watching.discard(path)


async def reasons_through(watch, *expected):
    """Collect the reasons of pod events until all expected ones have arrived, and return them."""
    reasons = []

    def have_arrived():
        reasons.extend(event.reason for event in watch.drain_events())
        return set(expected) <= set(reasons)

    await until(have_arrived, seconds=60)
    return reasons


def compact_etcd(cluster):
    pid = int((cluster.folder / "etcd.pid").read_text())
    words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
    url = words[words.index("--listen-client-urls") + 1]
    version = json.loads(cluster.kubectl("get", "--raw", PODS))["metadata"]["resourceVersion"]
    cluster.run("etcdctl", "--endpoints", url, "compact", version)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with control_plane(tmp_path_factory.mktemp("pod-events"), nodes=1) as cluster:
        yield cluster


@pytest.fixture
def node(cluster, tmp_path):
    return Node(cluster, tmp_path)


@pytest.fixture
def relay(cluster):
    return Relay(urlsplit(cluster.url).port)


@pytest.fixture
async def api(node, relay, nursery):
    (listener,) = await nursery.start(partial(trio.serve_tcp, relay.serve, 0, host="127.0.0.1"))
    settings = KubernetesSettings(
        url=f"https://127.0.0.1:{listener.socket.getsockname()[1]}",
        token_path=str(node.token_path),
        ca_path=str(node.cluster.ca_path),
        node_name=node.name,
    )
    return ObservedClient(settings)


@pytest.fixture
async def watch(api, monkeypatch):
    monkeypatch.setattr(reflector, "RETRY_SECONDS_MIN", 0.1)
    monkeypatch.setattr(reflector, "RETRY_SECONDS_MAX", 0.4)
    monkeypatch.setattr(reflector, "PAGE_SIZE", 2)
    started = unix_seconds()
    return PodWatch(api, lambda: started)  # events do not age on a slow machine


async def test_a_403_is_logged_once_and_ends_when_the_role_is_granted(node, api, watch, nursery):
    pod = node.add_pod()
    nursery.start_soon(watch.run)
    await until(lambda: "HTTP 403" in watch.error, seconds=60)
    assert "RBAC" in watch.error

    with capture_logs() as logs:
        node.grant("list")
        await until(lambda: api.failures[PODS].count(403) >= 3, seconds=60)
    assert sum('cannot watch resource "pods"' in line["detail"] for line in logs) == 1

    node.grant("watch")
    await until(lambda: not watch.error, seconds=60)
    node.warn(pod, "Unhealthy")
    assert await reasons_through(watch, "Unhealthy") == ["Unhealthy"]


@pytest.mark.slow
async def test_only_disruptions_of_this_nodes_pods_are_reported(node, watch, nursery):
    node.grant()
    pod = node.add_pod()
    node.warn(pod, "Old", lastTimestamp=LONG_AGO)
    nursery.start_soon(watch.run)
    await until(lambda: not watch.error, seconds=60)

    node.warn(node.add_pod("n1"), "OtherNode")
    node.warn(pod | {"uid": "other"}, "SameName")
    node.warn(pod, "Resized", type="Normal")
    node.warn(pod, "BackOff", message="line\u2028separator")
    assert await reasons_through(watch, "BackOff") == ["BackOff"]
    node.warn(pod, "BackOff", count=2)
    assert await reasons_through(watch, "BackOff") == ["BackOff"]
    node.crash(pod, "OOMKilled", now())
    assert await reasons_through(watch, "OOMKilled") == ["OOMKilled"]
    node.cluster.kubectl("drain", node.name, "--force", "--grace-period=0")
    assert await reasons_through(watch, "EvictionByEvictionAPI") == ["EvictionByEvictionAPI"]
    await until(lambda: not watch.pods, seconds=60)


async def test_an_event_that_arrives_before_its_pod_is_reported(node, api, watch, nursery):
    node.grant()
    node.warn(node.add_pod(), "Unhealthy")
    api.paused.add(("list", PODS))
    nursery.start_soon(watch.run)
    await until(lambda: EVENTS in api.attempted, seconds=60)

    api.paused.clear()
    await until(lambda: watch.pods and not watch.error, seconds=60)
    assert [event.reason for event in watch.drain_events()] == ["Unhealthy"]


async def test_a_rotated_token_replaces_a_revoked_one(node, api, watch, nursery, monkeypatch):
    monkeypatch.setattr(client, "WATCH_SECONDS", 1)
    node.grant()
    pod = node.add_pod()
    nursery.start_soon(watch.run)
    await until(lambda: not watch.error, seconds=60)

    node.cluster.kubectl("delete", "serviceaccount", node.name)
    await until(lambda: 401 in api.failures[PODS] and 401 in api.failures[EVENTS], seconds=60)
    assert watch.error == "HTTP 401: Unauthorized; check kubernetes_token_path"

    # No reconnects at the test's end: httpcore leaves a cancelled handshake's socket to the GC.
    monkeypatch.setattr(client, "WATCH_SECONDS", 120)
    node.cluster.kubectl("create", "serviceaccount", node.name)
    node.issue_token()
    await until(lambda: not watch.error, seconds=60)
    node.warn(pod, "Unhealthy")
    assert await reasons_through(watch, "Unhealthy") == ["Unhealthy"]


async def test_a_410_leads_to_a_new_list_without_a_warning(node, api, watch, nursery):
    node.grant()
    kept, deleted = node.add_pod(), node.add_pod()
    api.paused |= {("watch", PODS), ("watch", EVENTS)}
    nursery.start_soon(watch.run)
    await until(lambda: api.attempted == {PODS, EVENTS}, seconds=60)
    node.cluster.kubectl("delete", "pod", deleted["name"], "--force")
    node.warn(kept, "Unhealthy")
    compact_etcd(node.cluster)

    with capture_logs() as logs:
        api.paused.clear()
        assert await reasons_through(watch, "Unhealthy") == ["Unhealthy"]
        await until(lambda: set(watch.pods) == {kept["uid"]}, seconds=60)
        await until(lambda: api.watching == {PODS, EVENTS}, seconds=60)
    assert api.failures == {PODS: [410], EVENTS: [410]}
    assert logs == []


async def test_after_an_outage_only_recent_missed_events_are_reported(
    node, relay, watch, nursery, monkeypatch
):
    node.grant()
    first, second = node.add_pod(), node.add_pod()
    node.warn(first, "Before")
    nursery.start_soon(watch.run)
    await reasons_through(watch, "Before")
    await until(lambda: not watch.error, seconds=60)
    monkeypatch.delattr(reflector.Reflector, "_list")  # the watch must resume without a list

    relay.fail()
    await until(lambda: "unreachable" in watch.error, seconds=60)
    node.warn(first, "During")
    node.crash(first, "OldCrash", LONG_AGO)
    node.crash(second, "OOMKilled", now())
    relay.is_up = True
    await until(lambda: not watch.error, seconds=60)

    assert sorted(await reasons_through(watch, "During", "OOMKilled")) == ["During", "OOMKilled"]


@pytest.mark.slow
@pytest.mark.process
def test_an_agent_blames_a_dip_on_a_gpu_pods_warning(cluster, node, tmp_path):
    pod = node.add_pod()
    flags = (
        "--hardware=simulated:h100x2",
        "--scrape-interval=1s",
        "--enable-ipmi=false",
        "--kubernetes-watch-events=true",
        f"--kubernetes-api-url={cluster.url}",
        f"--kubernetes-token-path={node.token_path}",
        f"--kubernetes-ca-path={cluster.ca_path}",
    )
    with running_agent(tmp_path, *flags, NODE_NAME=node.name) as agent:
        esnode(agent, "simulated", "load", "all", 1.0)
        end = agent.status()["uptime_seconds"] + 30
        agent.wait_for_event("kubernetes_watch_failed", count=2, seconds=60)
        assert "RBAC" in esnode(agent, "aiops", "rca")
        node.grant()
        wait_until(lambda: "RBAC" not in agent.get("/v1/aiops").text, seconds=60, why="a watch")
        wait_until(lambda: agent.status()["uptime_seconds"] > end, seconds=90, why="a baseline")
        assert agent.status()["rca_events"] == []

        esnode(agent, "simulated", "load", "all", 0.3)
        node.warn(pod, "Unhealthy")
        wait_until(lambda: agent.status()["rca_events"], seconds=90, why="an incident")

        (incident,) = agent.status()["rca_events"]
        assert incident["root_cause"] == "KubernetesEvents"
        shown = esnode(agent, "aiops", "rca")
        assert f"pod default/{pod['name']}: Unhealthy" in " ".join(shown.split())
        published = shown + agent.get("/status").text + agent.log_path.read_text()
        assert "s3cret" not in published
        assert node.token_path.read_text().strip() not in published
