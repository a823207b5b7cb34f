"""Installs and operates a capped rack under real kubelets. tests/README.md has the command."""

import json
import re

import pytest

from tests.support.harness.agent.agents import REPOSITORY
from tests.support.harness.third_party.kubelets import kubelets

pytestmark = [pytest.mark.peers, pytest.mark.slow]

CHART = REPOSITORY / "deploy/helm/esnode-core"
SOCKET = "--socket=kubernetes://esnode"
TAINT = "esnode.io/power-gate"
NODES = ("gpu-01", "gpu-02", "gpu-03")
DEFAULT_WATTS, LOWEST_WATTS = 700, 200
BUDGET_WATTS, CUT_WATTS = 5000, 4600
"""The rack's first budget and its lowered one.

Both are too low for any node to reach its GPUs' default limit.
"""
LIMIT = '"limit_requested_watts": *[0-9]*'
RECORD_LIMITS = f"""
trap exit TERM
while :; do
  echo $(grep -o '{LIMIT}' /host/esnode/simulated-hardware.json) >> /shared/limits-$NODE
  sleep 0.5
done"""
TRAIN = """
[ ! -e /shared/checkpoint-$JOB ] || touch /shared/resumed-$JOB
trap 'touch /shared/checkpoint-$JOB; exit $CODE' TERM
touch /shared/started-$JOB; sleep infinity & wait"""


def gpu_pod(shared, name, script, **spec):
    container = {
        "name": "work",
        "image": "localhost/shell:1",
        "command": ["sh", "-c", script],
        "env": [
            {"name": "JOB", "value": name},
            {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
        ],
        "resources": {"limits": {"nvidia.com/gpu": 1}},
        "volumeMounts": [
            {"name": "host", "mountPath": "/host", "readOnly": True},
            {"name": "shared", "mountPath": "/shared"},
        ],
    }
    volumes = [
        {"name": "host", "hostPath": {"path": "/var/lib"}},
        {"name": "shared", "hostPath": {"path": str(shared)}},
    ]
    return {
        "metadata": {"labels": {"app": name}, "annotations": {"esnode.io/migrate": "true"}},
        "spec": {"containers": [container], "volumes": volumes, **spec},
    }


def limits_in(text):
    return [int(match.rpartition(":")[2]) for match in re.findall(LIMIT, text)]


class Rack:
    def __init__(self, cluster, shared):
        self.cluster, self.shared = cluster, shared

    def esnode(self, *words, **options):
        return self.cluster.run("esnode", *words, **options)

    def store_secrets(self, *flags):
        secrets = self.esnode("cluster", "kubernetes", "secrets", "--rack=r01", *flags)
        self.cluster.kubectl("apply", "-f", "-", stdin=secrets)

    def helm(self, *flags):
        self.cluster.run("helm", "upgrade", "--install", "esnode", CHART, "-n", "esnode", *flags)

    def label(self, node, *labels):
        self.cluster.kubectl("label", "node", node, *labels)

    def in_agent(self, node, *words):
        pod = self.pod(node, "app.kubernetes.io/name=esnode")
        if pod is None:
            return ""
        script = ("sh", "-c", '"$@" 2>&1', "sh", "esnode", *words)
        return self.cluster.kubectl(
            "exec", "-n", "esnode", pod["metadata"]["name"], "--", *script, code=None
        )

    def pod(self, node, selector):
        found = self.cluster.get("pods", "-A", "-l", selector)["items"]
        return next((pod for pod in found if node in (None, pod["spec"].get("nodeName"))), None)

    def is_ready(self, node):
        pod = self.pod(node, "app.kubernetes.io/name=esnode")
        return bool(pod) and any(one["ready"] for one in pod["status"].get("containerStatuses", ()))

    def taints(self, node):
        return [taint["key"] for taint in self.cluster.get("node", node)["spec"].get("taints", ())]

    def limits(self, node):
        file = self.cluster.state / node / "lib/esnode/simulated-hardware.json"
        return limits_in(file.read_text())

    def samples(self, node):
        """Return the limits that the node's GPU pod has seen while it ran."""
        file = self.shared / f"limits-{node}"
        return [limits_in(line) for line in file.read_text().splitlines()] if file.exists() else []

    def budget(self):
        text = self.in_agent("gpu-01", "power", "status", "--json")
        domains = json.loads(text)["currencies"] if text.startswith("{") else []
        return [
            (one["budget_watts"], one["grade"], [slot["node"] for slot in one["slots"]])
            for one in domains
            if not one["pending_changes"]
        ]

    def signer_log(self):
        return self.cluster.kubectl("logs", "-n", "esnode", "deploy/esnode-budgets", code=None)

    def wait_for_budget(self, watts, nodes):
        self.cluster.wait(lambda: self.budget() == [(watts, "A", list(nodes))], f"{watts} {nodes}")

    def wait_until_working(self, node):
        before = len(self.samples(node))
        self.cluster.wait(lambda: len(self.samples(node)) > before + 2, f"a GPU pod runs on {node}")
        self.cluster.wait(lambda: self.is_ready(node), f"the agent of {node} is ready")
        self.cluster.wait(lambda: TAINT not in self.taints(node), f"{node} loses its taint")

    def wait_until_held(self, node):
        self.cluster.wait(lambda: self.limits(node) == [LOWEST_WATTS] * 2, f"{node} is lowest")
        self.cluster.wait(lambda: TAINT in self.taints(node), f"{node} is tainted")
        self.wait_until_pod_waits(node)
        assert not self.is_ready(node)

    def wait_until_pod_waits(self, node):
        def is_waiting():
            pod = self.pod(node, "app=witness") or {"status": {}}
            statuses = pod["status"].get("initContainerStatuses", ())
            return any("running" in one["state"] for one in statuses)

        self.cluster.wait(is_waiting, f"the GPU pod of {node} waits for the gate")


def install(rack):
    """Install esnode by steps 3 to 6 of the Kubernetes manual, and start a GPU pod on each node.

    These pods tolerate all taints.
    """
    for node in NODES[:2]:
        rack.label(node, "esnode/rack=r01", "gpu=true")
    rack.esnode("cluster", "init", "lab", "--keys-only")
    rack.store_secrets("--founder=gpu-01")
    rack.helm(
        f"--set=budgets.r01.power={BUDGET_WATTS},budgets.r01.nodes=3",
        "--set-string=nodeSelector.gpu=true",
    )
    template = gpu_pod(rack.shared, "witness", RECORD_LIMITS, tolerations=[{"operator": "Exists"}])
    trial = json.dumps(template | {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "t"}})
    dry_run = ("create", "--dry-run=server", "-o", "json", "-f", "-")
    rack.cluster.wait(
        lambda: "esnode-gate" in rack.cluster.kubectl(*dry_run, stdin=trial), "the policy is active"
    )
    spec = {"selector": {"matchLabels": {"app": "witness"}}, "template": template}
    rack.cluster.apply(
        {
            "apiVersion": "apps/v1",
            "kind": "DaemonSet",
            "metadata": {"name": "witness"},
            "spec": spec,
        }
    )
    rack.wait_for_budget(BUDGET_WATTS, ["gpu-01", "gpu-02", None])
    for node in NODES[:2]:
        rack.wait_until_working(node)


def add_node(rack):
    """Add a Kubernetes node that cannot join the cluster at first, and check that the status says
    why.

    The node first lacks its rack label, and then its invite token has expired.
    """
    rack.store_secrets("--ttl=1s")
    rack.cluster.script("node", "add", 3)
    rack.cluster.kubectl("taint", "node", "gpu-03", f"{TAINT}:NoSchedule")
    rack.label("gpu-03", "gpu=true")

    def wait_for_cause(text):
        rack.cluster.wait(lambda: text in rack.in_agent("gpu-03", "cluster", "status"), text)
        rack.wait_until_held("gpu-03")

    wait_for_cause("gpu-03 has no rack")
    rack.label("gpu-03", "esnode/rack=r01")
    wait_for_cause("its invite has expired")
    assert rack.samples("gpu-03") == []
    rack.store_secrets()
    rack.wait_for_budget(BUDGET_WATTS, NODES)
    rack.wait_until_working("gpu-03")
    assert "renewed until" in rack.in_agent("gpu-03", "cluster", "renew")


def reboot_nodes(rack):
    rack.cluster.script("node", "reboot", 1)
    rack.wait_until_working("gpu-01")

    # Without an agent, the GPU pod cannot win or lose a race by chance.
    rack.label("gpu-03", "gpu-")
    rack.cluster.wait(lambda: not rack.pod("gpu-03", "app.kubernetes.io/name=esnode"), "no agent")
    rack.cluster.script("node", "reboot", 3)
    rack.wait_until_pod_waits("gpu-03")
    assert rack.limits("gpu-03") == [DEFAULT_WATTS] * 2
    rack.label("gpu-03", "gpu=true")
    rack.wait_until_working("gpu-03")
    rack.wait_for_budget(BUDGET_WATTS, NODES)


def reimage_founder(rack):
    rack.cluster.script("node", "wipe", 1)
    before = len(rack.samples("gpu-01"))
    rack.label("gpu-01", "esnode/rack=r01", "gpu=true")
    rack.cluster.wait(lambda: "gpu-01 was reimaged" in rack.signer_log(), "the log names the step")
    rack.wait_until_held("gpu-01")
    assert len(rack.samples("gpu-01")) == before
    rack.esnode("cluster", "recover", "gpu-01", "--powered-off", "--yes", "--timeout=5m", SOCKET)
    rack.wait_until_working("gpu-01")
    rack.wait_for_budget(BUDGET_WATTS, NODES)


def upgrade_during_cut(rack):
    rack.esnode("power", "budget", "set", "r01", CUT_WATTS, "--yes", SOCKET)
    rack.helm(
        "--reuse-values",
        "--set=scheduler.mode=enforce,budgets.r01.power=5100,config.extra=control_settle = '1s'",
    )
    rack.cluster.kubectl("rollout", "status", "-n", "esnode", "ds/esnode", "--timeout=10m")
    rack.cluster.wait(lambda: "budget set r01 5100" in rack.signer_log(), "the log names the cut")
    rack.wait_for_budget(CUT_WATTS, NODES)


def evict_trainer(rack, name, code, **job):
    """Evict a Kubernetes Job that saves and exits with `code`. Return the command's output."""
    template = gpu_pod(rack.shared, name, f"CODE={code}{TRAIN}", restartPolicy="Never")
    if code:
        template["metadata"]["annotations"]["esnode.io/eviction-exit-code"] = str(code)
    spec = {"template": template, **job}
    rack.cluster.apply(
        {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}, "spec": spec}
    )
    rack.cluster.wait((rack.shared / f"started-{name}").exists, f"{name} starts")
    pod = rack.pod(None, f"app={name}")
    node, job_id = pod["spec"]["nodeName"], f"default/{pod['metadata']['name']}"
    rack.cluster.wait(lambda: job_id in rack.in_agent(node, "scheduler"), f"{job_id} is listed")
    output = rack.in_agent(node, "job", "migrate", job_id)
    if (rack.shared / f"checkpoint-{name}").exists():
        rack.cluster.wait((rack.shared / f"resumed-{name}").exists, f"{name} resumes: {output}")
    else:
        assert "deletionTimestamp" not in rack.pod(node, f"app={name}")["metadata"], output
    assert not rack.cluster.get("job", name)["status"].get("succeeded"), output
    rack.cluster.kubectl("delete", "job", name, "--cascade=foreground")
    return output


def evict_trainers(rack):
    for name, job in {"plain": {}, "waiting": {"podReplacementPolicy": "Failed"}}.items():
        output = evict_trainer(rack, name, 0, **job)
        assert (rack.shared / f"resumed-{name}").exists() or "exits with 0" in output, output
    output = evict_trainer(rack, "declared", 75, podReplacementPolicy="Failed")
    assert (rack.shared / "resumed-declared").exists(), output


def uninstall(rack):
    rack.cluster.kubectl("taint", "node", "gpu-02", "other=kept:NoSchedule")
    rack.esnode("cluster", "drain", "gpu-02", "--wait=0s", SOCKET)
    rack.cluster.wait(lambda: "esnode.io/drain" in rack.taints("gpu-02"), "gpu-02 is drained")
    rack.cluster.run("helm", "uninstall", "esnode", "-n", "esnode")
    assert [rack.taints(node) for node in NODES] == [[], ["other"], []]
    for node in rack.cluster.get("nodes")["items"]:
        assert not [key for key in node["metadata"]["labels"] if key.startswith("esnode.io/")]
        assert "EsnodeDrained" not in [one["type"] for one in node["status"]["conditions"]]


def test_gpu_pods_stay_capped_through_the_life_of_a_rack(tmp_path):
    steps = (
        install, add_node, reboot_nodes, reimage_founder, upgrade_during_cut, evict_trainers,
        uninstall,
    )  # fmt: skip
    with kubelets(2) as cluster:
        rack = Rack(cluster, tmp_path)
        for step in steps:
            step(rack)
            samples = [sample for node in NODES for sample in rack.samples(node)]
            uncapped = [one for one in samples if len(one) != 2 or max(one) >= DEFAULT_WATTS]
            assert not uncapped, step.__name__
            print(f"{step.__name__}: {len(samples)} samples, at most {max(map(max, samples))} W")
