"""Taints and evictions on a real API server, with the shipped RBAC. No container runs."""

import re
import socket
import tempfile
import tomllib
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import pytest
import trio
import yaml

from cluster.migration.causes import Cause
from esnode.base.clock import unix_seconds
from esnode.config import KEYS
from esnode.control.schedulers.kubernetes.api import ApiError, NodeApi
from esnode.control.schedulers.kubernetes.backend import KubernetesBackend
from esnode.control.schedulers.kubernetes.client import KubernetesClient
from esnode.control.schedulers.kubernetes.objects import has_condition, taints_of
from esnode.control.schedulers.kubernetes.pods import PodWatch
from esnode.control.schedulers.kubernetes.settings import KubernetesSettings
from esnode.control.schedulers.model import Headroom, Migration, Reason, SchedulerError, Step
from tests.support.builders.profiles import ALWAYS, policy
from tests.support.fakes import kubelets
from tests.support.harness.agent.agents import REPOSITORY, running_agent, wait_until
from tests.support.harness.control.policy_agents import apply, esnode, wait_for_limits
from tests.support.harness.control.scheduler_agents import (
    FLAGS,
    check_health_drains,
    cool,
    half_upgraded_driver,
    overheat,
    status,
    wait_for_job,
    wait_for_text,
)
from tests.support.harness.third_party.kubernetes import control_plane

pytestmark = [pytest.mark.peers, pytest.mark.xdist_group("kubernetes-scheduling")]
MANIFESTS = REPOSITORY / "deploy/k8s"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with control_plane(tmp_path_factory.mktemp("scheduling")) as cluster:
        cluster.kubectl("apply", "--warnings-as-errors", "--recursive", "-f", MANIFESTS)
        cluster.kubectl("create", "priorityclass", "production", "--value=1000")
        wait_until(lambda: pods_on(cluster, "n1", "-nesnode"), seconds=60, why="the agent's pod")
        (pod,) = pods_on(cluster, "n1", "-nesnode")
        binding = ("--bound-object-kind=Pod", f"--bound-object-name={pod}")
        token = cluster.kubectl("create", "token", "-nesnode", "esnode", *binding)
        (cluster.folder / "token").write_text(token)
        yield cluster


@pytest.fixture
def cluster(server):
    server.kubectl("delete", "deploy,rs,sts,ds,job,pdb,pods", "--all", "--force", "--wait=false")
    server.kubectl("patch", "node", "n1", "n2", '-p={"spec":{"taints":[],"unschedulable":false}}')
    return server


def pods_on(cluster, node, *selection):
    found = cluster.get("pods", f"--field-selector=spec.nodeName={node}", *selection)["items"]
    return {pod["metadata"]["name"]: pod for pod in found}


def template(name, gpus=1, **spec):
    container = {"name": "main", "image": "none", "resources": {"limits": {"nvidia.com/gpu": gpus}}}
    return {
        "metadata": {"labels": {"app": name}, "annotations": {"esnode.io/migrate": "true"}},
        "spec": {"containers": [container], "priorityClassName": "production", **spec},
    }


def create_pod(cluster, name, node="n1", annotations=(), **spec):
    pod = template(name, nodeName=node, **spec)
    pod["metadata"]["name"] = name
    pod["metadata"]["annotations"].update(annotations)
    cluster.apply({"apiVersion": "v1", "kind": "Pod", **pod})
    return name


def deploy(cluster, kind, name, exit_code="143", **spec):
    """Create a workload, and return the name of its running pod on n1."""
    if kind == "Job":
        spec["template"] = template(name, restartPolicy="Never")
        spec["template"]["metadata"]["annotations"]["esnode.io/eviction-exit-code"] = exit_code
    else:
        spec |= {"template": template(name), "selector": {"matchLabels": {"app": name}}}
    cluster.kubectl("cordon", "n2")
    version = "batch/v1" if kind == "Job" else "apps/v1"
    cluster.apply({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})
    pod = wait_for_pod(cluster, "n1", name)
    cluster.mark_ready(pod)
    cluster.kubectl("uncordon", "n2")
    return pod


def wait_for_pod(cluster, node, app):
    wait_until(lambda: pods_on(cluster, node, f"-lapp={app}"), seconds=60, why=f"{app} on {node}")
    return next(iter(pods_on(cluster, node, f"-lapp={app}")))


def is_evicted(cluster, pod):
    return "deletionTimestamp" in cluster.get("pod", pod)["metadata"]


def taints(cluster):
    return taints_of(cluster.get("node", "n1"))


@contextmanager
def agent_on_n1(cluster, folder, pods, *flags, **environment):
    """Run an agent on n1, whose kubelet has allocated GPU N to the Nth pod."""
    allocations = b"".join(
        kubelets.pod("default", pod, kubelets.container("main", {"nvidia.com/gpu": [str(gpu)]}))
        for gpu, pod in enumerate(pods)
    )
    with (
        tempfile.TemporaryDirectory() as short,
        kubelets.kubelet(Path(short), kubelets.answering(allocations)) as path,
        running_agent(
            folder, *FLAGS, "--hardware=simulated:h100x2", "--scheduler=kubernetes",
            "--enable-aiops=false", f"--kubelet-socket={path}", "--kubernetes-node-name=n1",
            f"--kubernetes-api-url={cluster.url}", f"--kubernetes-ca-path={cluster.ca_path}",
            f"--kubernetes-token-path={cluster.folder}/token", *flags, **environment,
        ) as agent,
    ):  # fmt: skip
        yield agent


def client_for(cluster, node="n1"):
    paths = {"token_path": f"{cluster.folder}/token", "ca_path": str(cluster.ca_path)}
    return KubernetesClient(KubernetesSettings(url=cluster.url, node_name=node, **paths))


@asynccontextmanager
async def backend_on_n1(cluster):
    watch = PodWatch(client_for(cluster), unix_seconds, with_events=False)
    backend = KubernetesBackend(NodeApi(watch.client), watch)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch.run)
        await trio.to_thread.run_sync(
            lambda: wait_until(lambda: not watch.error, seconds=30, why="the watch")
        )
        await backend.read_node()
        yield backend
        nursery.cancel_scope.cancel()


@pytest.mark.slow
def test_annotation_limits_the_gpu_until_the_pod_is_deleted(cluster, tmp_path):
    key = "esnode.io/gpu-power-limit"
    frugal = create_pod(cluster, "frugal", annotations={key: "450W"})
    typo = create_pod(cluster, "typo", annotations={key: "80%"})
    with agent_on_n1(cluster, tmp_path, (frugal, typo)) as agent:
        wait_for_limits(agent, 450, 700)

        def warnings():
            events = cluster.get("events", "--field-selector=reason=PowerLimitNotApplied")["items"]
            return [(event["involvedObject"]["name"], event["message"]) for event in events]

        wait_until(warnings, seconds=60, why="the pod's Event")
        cluster.kubectl("delete", "pod", frugal, "--force")
        wait_for_limits(agent, 700, 700)
        ((pod, message),) = warnings()
        assert pod == typo
        assert f"'80%' in {key} is not a power value" in message


@pytest.mark.slow
def test_driver_and_power_faults_taint_the_node_until_repaired(cluster, tmp_path):
    library = half_upgraded_driver(tmp_path)
    with agent_on_n1(cluster, tmp_path, [], "--hardware=auto", **library.environment):
        check_health_drains(library, lambda: taints(cluster).get("esnode.io/drain", ""))


@pytest.mark.slow
def test_heat_taints_the_node_and_evicts_the_pod_once_its_budget_allows(cluster, tmp_path):
    pods = hot, other = [deploy(cluster, "Deployment", name) for name in ("train", "other")]
    cluster.kubectl("create", "pdb", "keep", "--selector=app=train", "--min-available=1")
    priority = "--scheduler-priorities=priorityclass:production=0"
    with agent_on_n1(cluster, tmp_path, pods, priority) as agent:
        overheat(agent)
        wait_for_text(agent, "The disruption budget keep needs 1 healthy pods")
        assert "disruption budget keep" in esnode(agent, "why", f"default/{hot}")
        assert not is_evicted(cluster, hot)
        assert status(agent)["power_priority"] == 0
        assert taints(cluster) == {"esnode.io/drain": "overheating"}
        assert has_condition(cluster.get("node", "n1"), "EsnodeDrained")
        assert "Overheating" in cluster.kubectl("describe", "node", "n1").partition("Events:")[2]

        cluster.kubectl("delete", "pdb", "keep")

        wait_for_pod(cluster, "n2", "train")
        assert (is_evicted(cluster, hot), is_evicted(cluster, other)) == (True, False)
        cluster.kubectl("delete", "pod", hot, "--force")
        wait_for_text(agent, "'step': 'done'")
        assert "EvictedByEsnode" in cluster.kubectl("get", "events")
    with agent_on_n1(cluster, tmp_path, pods, "--control-scheduler=off"):
        wait_until(lambda: not taints(cluster), seconds=60, why="no taint")
    assert not has_condition(cluster.get("node", "n1"), "EsnodeDrained")


@pytest.mark.slow
def test_a_restarted_agent_removes_its_taint_after_cooling(cluster, tmp_path):
    with agent_on_n1(cluster, tmp_path, []) as agent:
        overheat(agent)
        wait_until(lambda: taints(cluster), seconds=90, why="a taint")
    with agent_on_n1(cluster, tmp_path, []) as agent:
        wait_for_text(agent, "Drained in Kubernetes")
        wait_until(lambda: agent.events("gpu_heat"), seconds=60, why="the heat")
        assert "returned to service" not in agent.log_path.read_text()
        cool(agent)
        wait_until(lambda: not taints(cluster), seconds=400, why="no taint")


@pytest.mark.slow
def test_a_policy_selects_by_pod_label_and_the_eviction_survives_a_kill(cluster, tmp_path):
    pods = [deploy(cluster, "StatefulSet", name) for name in ("moves", "stays")]
    with agent_on_n1(cluster, tmp_path, pods) as agent:
        wait_for_job(agent, "default/moves-0")
        assert "omit --to" in esnode(agent, "migrate", "default/moves-0", "--to=n2", code=1)
        apply(agent, policy(ALWAYS, "migrate_pod"), match_labels={"app": "moves"})
        wait_until(lambda: is_evicted(cluster, "moves-0"), seconds=60, why="the eviction")
    assert taints(cluster) == {"esnode.io/migrating": "policy"}
    cluster.kubectl("delete", "pod", "moves-0", "--force")
    wait_for_pod(cluster, "n2", "moves")
    with agent_on_n1(cluster, tmp_path, pods):
        wait_until(lambda: not taints(cluster), seconds=60, why="no taint")
    assert not any(is_evicted(cluster, pod) for pod in pods)


@pytest.mark.slow
def test_missing_permissions_and_a_dead_server_are_reported(cluster, tmp_path):
    pod = deploy(cluster, "Deployment", "denied")
    cluster.kubectl("delete", "clusterrolebinding", "esnode.esnode.scheduler")
    try:
        with agent_on_n1(cluster, tmp_path, [pod]) as agent:
            wait_for_job(agent, f"default/{pod}")
            assert "RBAC" in esnode(agent, "migrate", f"default/{pod}", code=1)
            esnode(agent, "simulated", "fault", "0", "xid", "79")
            wait_for_text(agent, "RBAC role; disabled for this target")
    finally:
        cluster.kubectl("apply", "-f", MANIFESTS / "enforce")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"--kubernetes-api-url=https://127.0.0.1:{closed.getsockname()[1]}"
        with agent_on_n1(cluster, tmp_path, [pod], url) as agent:
            wait_for_text(agent, "Kubernetes is unavailable")
            assert "unreachable" in esnode(agent, "scheduler", code=1)


async def test_an_administrators_taints_and_cordon_stay(cluster):
    async with backend_on_n1(cluster) as backend:
        cluster.kubectl("taint", "node", "n1", "before=1:NoSchedule")  # the next patch conflicts
        await backend.set_headroom(Headroom.NONE)
        await backend.set_drain(Reason(Cause.FAULT, "GPU 0"))
        assert set(taints(cluster)) == {"before", "esnode.io/drain", "esnode.io/power-headroom"}
        assert cluster.get("nodes", "-lesnode.io/power-headroom=none")["items"]
        cluster.kubectl("taint", "node", "n1", "after=2:NoSchedule")
        cluster.kubectl("cordon", "n1")
        await backend.set_headroom(None)
        await backend.set_drain(None)
    node = cluster.get("node", "n1")
    assert taints_of(node) == {"before": "1", "after": "2"}
    assert node["spec"]["unschedulable"]
    assert has_condition(node, "Ready")
    assert set(node["metadata"]["labels"]) == {"kubernetes.io/hostname", "kubernetes.io/os"}


async def test_pods_that_would_not_come_back_are_refused(cluster):
    mirror = {"kubernetes.io/config.mirror": "1"}
    obstacles = {
        create_pod(cluster, "bare"): "bare pod",
        create_pod(cluster, "mirror", annotations=mirror): "static pod",
        deploy(cluster, "DaemonSet", "daemon"): "DaemonSet",
    }
    last_try = deploy(cluster, "Job", "last-try", backoffLimit=0)
    rules = [{"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]}]
    tolerant = deploy(cluster, "Job", "tolerant", backoffLimit=0, podFailurePolicy={"rules": rules})
    async with backend_on_n1(cluster) as backend:
        jobs = {job.name: job for job in await backend.read_jobs(frozenset())}
        assert all(text in jobs[name].obstacle for name, text in obstacles.items())
        with pytest.raises(SchedulerError, match="would fail Job last-try"):
            await backend.check_migration(jobs[last_try], None)
        assert await backend.check_migration(jobs[tolerant], None) == "n2"
        create_pod(cluster, "filler", "n2", gpus=8)
        with pytest.raises(SchedulerError, match="no other node"):
            await backend.check_migration(jobs[tolerant], None)
    assert not is_evicted(cluster, tolerant)


async def test_job_that_could_complete_or_fail_on_eviction_is_refused(cluster):
    ignore = {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]}
    fail = {"action": "FailJob", "onExitCodes": {"operator": "NotIn", "values": [42]}}
    undeclared = deploy(cluster, "Job", "undeclared", exit_code="")
    strict = deploy(cluster, "Job", "strict", podFailurePolicy={"rules": [fail, ignore]})
    lenient = deploy(cluster, "Job", "lenient", podFailurePolicy={"rules": [ignore, fail]})
    async with backend_on_n1(cluster) as backend:
        jobs = {job.name: job for job in await backend.read_jobs(frozenset())}
        with pytest.raises(SchedulerError, match="exits with 0"):
            await backend.check_migration(jobs[undeclared], None)
        with pytest.raises(SchedulerError, match="would fail Job strict"):
            await backend.check_migration(jobs[strict], None)
        assert await backend.check_migration(jobs[lenient], None) == "n2"


async def test_evicted_pod_that_exits_with_zero_fails_the_migration(cluster):
    pod = deploy(cluster, "Job", "completes", podReplacementPolicy="Failed")
    async with backend_on_n1(cluster) as backend:
        (job,) = await backend.read_jobs(frozenset())
        migration = Migration(
            job=job.id, attempt=job.attempt, reason=Reason(Cause.OPERATOR, "test"),
            began_unix_seconds=0, expires_unix_seconds=1,
        )  # fmt: skip
        migration = await backend.advance(migration, 0, "")
        status = '-p={"status":{"phase":"Succeeded"}}'
        cluster.kubectl("patch", "pod", pod, "--subresource=status", status)
        with trio.fail_after(60):
            while migration.step is Step.STOPPING:
                await trio.sleep(0.1)
                migration = await backend.advance(migration, 0, "")

    assert migration.step is Step.FAILED
    assert "exited with 0" in migration.detail


async def test_search_for_a_destination_reads_few_pages_and_continues(cluster, monkeypatch):
    monkeypatch.setattr("esnode.control.schedulers.kubernetes.backend.PAGE_SIZE", 1)
    monkeypatch.setattr("esnode.control.schedulers.kubernetes.backend._PAGES_MAX", 1)
    deploy(cluster, "Deployment", "seeks")
    async with backend_on_n1(cluster) as backend:
        (job,) = await backend.read_jobs(frozenset())
        with pytest.raises(SchedulerError, match="no other node"):
            await backend.check_migration(job, None)
        assert await backend.check_migration(job, None) == "n2"


@pytest.mark.slow
async def test_a_successor_with_the_same_name_is_not_evicted(cluster):
    old = cluster.get("pod", create_pod(cluster, "same"))
    cluster.kubectl("delete", "pod", "same", "--force")
    create_pod(cluster, "same")
    with pytest.raises(ApiError, match="HTTP 409"):
        await NodeApi(client_for(cluster)).evict(old)
    assert not is_evicted(cluster, "same")


async def test_an_agent_cannot_change_another_node(cluster):
    api = NodeApi(client_for(cluster, "n2"))
    await api.refresh()
    with pytest.raises(ApiError, match="only its own node"):
        await api.set_taint("esnode.io/drain", "test")


def test_the_charts_values_become_valid_settings(server):
    values = ("mode=enforce", "priorities.priorityclass:production=0", "migrate={namespace:batch}")
    rendered = server.run(
        "helm", "template", REPOSITORY / "deploy/helm/esnode-core",
        *(f"--set=scheduler.{value}" for value in values),
        '--set-json=affinity={"nodeAffinity":{}}',
    )  # fmt: skip
    kinds = {one["kind"]: one for one in yaml.safe_load_all(rendered)}
    settings = tomllib.loads(kinds["ConfigMap"]["data"]["esnode.toml"])
    parsed = {name: KEYS[name].parse(value) for name, value in settings.items() if name in KEYS}
    assert parsed["scheduler_priorities"] == (("priorityclass:production", "0"),)
    assert parsed["scheduler_migrate"] == ("namespace:batch",)
    assert parsed["control_scheduler"] == parsed["control_migration"] == "enforce"
    assert kinds["DaemonSet"]["spec"]["template"]["spec"]["affinity"] == {"nodeAffinity": {}}


@pytest.mark.slow
def test_manuals_training_job_gives_its_pod_the_uid_of_the_job(cluster):
    page = (REPOSITORY / "docs/cluster/kubernetes.md").read_text(encoding="utf-8")
    (manifest,) = re.findall(r"```yaml\n(apiVersion: batch/v1\n.*?)```", page, re.DOTALL)

    cluster.kubectl("apply", "--warnings-as-errors", "-f", "-", stdin=manifest)
    wait_until(lambda: cluster.get("pods", "-ljob-name=train")["items"], seconds=60, why="a pod")

    (pod,) = cluster.get("pods", "-ljob-name=train")["items"]
    (variable,) = pod["spec"]["containers"][0]["env"]
    label = variable["valueFrom"]["fieldRef"]["fieldPath"].split("'")[1]
    assert pod["metadata"]["labels"][label] == cluster.get("job", "train")["metadata"]["uid"]
