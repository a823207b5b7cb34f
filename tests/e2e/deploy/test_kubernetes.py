"""Tests the Kubernetes manifests and the Helm chart on a real API server.

Their containers run as local processes.
"""

import json
import subprocess
import tempfile
import tomllib
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml

from esnode import __version__
from esnode.base.state_dir import announced_address
from tests.support.harness.agent.agents import REPOSITORY, ask, needs_root, run_esnode, wait_until
from tests.support.harness.machines.systemd_hosts import run
from tests.support.harness.third_party.kubernetes import PROGRAMS, control_plane
from tests.support.harness.third_party.pods import container_command

pytestmark = [
    pytest.mark.peers,
    pytest.mark.skipif(not (PROGRAMS / "bin/helm").exists(), reason="helm is not installed"),
]

CHART = REPOSITORY / "deploy/helm/esnode-core"
MANIFESTS = REPOSITORY / "deploy/k8s"
HELM = PROGRAMS / "bin/helm"
ONE_MACHINE = {
    "ESNODE_LISTEN_ADDRESS": "127.0.0.1:0",
    "ESNODE_CLUSTER_BIND": "127.0.0.1:0",
    "ESNODE_HARDWARE": "simulated:h100x2",
}
PREDECESSOR_VALUES = (
    "--set=image.repository=myregistry/esnode-core",
    "--set=image.tag=0.14.0",
    "--set=tsdb.hostPath=/var/lib/esnode/tsdb",
    "--set=config.orchestrator.allowPublic=false",
    "--set=config.orchestrator.token=",
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("deploy")
    with control_plane(folder, nodes=3, has_mutating_policies=True) as cluster:
        yield cluster


def scheduled_pods(cluster, count, *selection):
    def pods():
        found = cluster.get("pods", "--field-selector=spec.nodeName!=", *selection)["items"]
        return {pod["spec"]["nodeName"]: pod for pod in found}

    wait_until(lambda: len(pods()) == count, seconds=60, why=f"{count} scheduled pods")
    return pods()


def test_the_manifests_apply_with_read_only_rbac(cluster):
    cluster.kubectl("apply", "--warnings-as-errors", "-f", MANIFESTS)

    def permissions(account):
        user = f"--as=system:serviceaccount:esnode:{account}"
        lines = cluster.kubectl("auth", "can-i", "--list", user).splitlines()
        return {" ".join(line.replace("[]", "").split()) for line in lines}

    assert set(scheduled_pods(cluster, 3, "-n", "esnode")) == {"n1", "n2", "n3"}
    granted = permissions("esnode") - permissions("default")
    assert granted == {"nodes [get]", "pods [list watch]", "events [list watch]"}
    patch = ("patch", "daemonset", "esnode", "-n", "esnode", "--dry-run=server", "--patch-file")
    for file in (MANIFESTS / "patches").iterdir():
        assert "no change" not in cluster.kubectl("--warnings-as-errors", *patch, file)
    cluster.kubectl("delete", "daemonset", "esnode", "-n", "esnode")  # frees the host ports
    cluster.kubectl("delete", "pods", "--all", "--force", "-n", "esnode")


class Rack:
    """The three agent pods of the Helm chart, run as local processes."""

    def __init__(self, cluster, stack):
        self.cluster, self.stack = cluster, stack
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.pods = scheduled_pods(cluster, 3)

    def operator(self, *words):
        done = run_esnode(self.folder, "cluster", *words, f"--operator-dir={self.folder}/keys")
        assert done.returncode == 0, done.stderr
        return done.stdout

    def store_invite(self, key, *flags):
        data = {key: self.operator("invite", "--rack=r01", *flags)}
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "esnode-invites"}}
        self.cluster.apply(secret | {"stringData": data})

    def auto_join(self, node, code=0):
        """Run `cluster auto-join` on this node, as the init container of the 0.2.0
        Helm chart did.
        """
        agent = container_command(self.cluster, self.pods[node], "agent", self.folder)
        return run(*agent[:-1], "cluster", "auto-join", "--invites=/etc/esnode-invites", code=code)

    def spawn(self, command, **options):
        process = self.stack.enter_context(subprocess.Popen(command, **options))
        self.stack.callback(process.kill)
        return process

    def start(self, node):
        pod = self.pods[node]
        agent = self.spawn(
            container_command(self.cluster, pod, "agent", self.folder, **ONE_MACHINE)
        )
        wait_until(lambda: self.address(node), seconds=60, why=f"{node} starts")
        probes = (pod["spec"]["containers"][0][f"{one}Probe"] for one in ("liveness", "readiness"))
        for path in (*(probe["httpGet"]["path"] for probe in probes), "/v1/cluster"):
            wait_until(lambda path=path: self.get(node, path).status == 200, seconds=30, why=path)
        return agent

    def address(self, node):
        return announced_address(self.folder / node / "var/lib/esnode")

    def get(self, node, path):
        return ask(int(self.address(node).rpartition(":")[2]), path)

    def wait_for(self, node, line):
        wait_until(lambda: line in self.get(node, "/metrics").text, seconds=60, why=line)


@pytest.mark.slow
@needs_root
def test_the_pods_of_the_chart_form_a_capped_rack(cluster):
    install = (HELM, "upgrade", "--install", "esnode-core", CHART, *PREDECESSOR_VALUES)
    cluster.run(*install)
    with ExitStack() as stack:
        rack = Rack(cluster, stack)
        assert "only telemetry" in rack.auto_join("n1")
        rack.operator("init", "lab", "--keys-only")
        rack.store_invite("node.n1", "--founding")
        assert "kubectl label node n1" in rack.auto_join("n1", code=2)
        cluster.kubectl("label", "nodes", "--all", "esnode/rack=r02")
        assert "but n1 is labelled r02" in rack.auto_join("n1", code=2)
        assert "add rack.r02" in rack.auto_join("n2", code=2)
        cluster.kubectl("label", "nodes", "--all", "--overwrite", "esnode/rack=R01")
        assert "will join rack r01" in rack.auto_join("n1")
        rack.start("n1")
        seed = rack.get("n1", "/v1/cluster").json()["nodes"][0]["address"]
        rack.store_invite("rack.r01", f"--seed={seed}")
        rack.start("n2")
        n3 = rack.start("n3")
        for node in rack.pods:
            rack.wait_for(node, 'esnode_cluster_members{state="alive"} 3')

        keys = ("authority.crt", "operator.crt", "operator.key")
        files = (f"--from-file={rack.folder}/keys/{name}" for name in keys)
        cluster.kubectl("create", "secret", "generic", "esnode-operator", *files)
        budget = "--set=budgets.R01.power=5kW,budgets.R01.nodes=3"
        cluster.run(*install, budget)
        cluster.kubectl("label", "node", "n1", "esnode.io/member=true")
        (signer,) = scheduled_pods(
            cluster, 1, "-l", "app.kubernetes.io/name=esnode-budgets"
        ).values()
        rack.spawn(container_command(cluster, signer, "budgets", rack.folder))
        rack.wait_for("n3", 'grade="A"} 1')

        identity = rack.get("n3", "/v1/cluster").json()["asked"]
        cluster.kubectl("delete", "secret", "esnode-invites")
        n3.kill()
        wait_until(lambda: not rack.address("n3"), seconds=30, why="the pod ends")
        rack.start("n3")
        assert rack.get("n3", "/v1/cluster").json()["asked"] == identity
        rack.wait_for("n3", 'grade="A"} 1')
    cluster.run(*install, "--set=config.orchestrator.token=s3cret")
    assert "s3cret" not in cluster.kubectl("get", "configmap,daemonset", "-o", "yaml")
    cluster.run(HELM, "uninstall", "esnode-core")


def test_the_manifests_and_the_version_match_the_chart(tmp_path):
    script = CHART.parent / "render-manifests.sh"
    run(script, tmp_path, env={"PATH": f"{HELM.parent}:/usr/bin:/bin"})

    assert run("diff", "-r", "--exclude=patches", tmp_path, MANIFESTS) == ""
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == __version__


def test_the_meter_secret_is_mounted():
    rendered = yaml.safe_load_all(run(HELM, "template", "e", CHART, "--set=meterSecret=pdus"))
    (pod,) = (one["spec"]["template"]["spec"] for one in rendered if one["kind"] == "DaemonSet")
    mounts = {one["mountPath"]: one["name"] for one in pod["containers"][0]["volumeMounts"]}
    volumes = {one["name"]: one for one in pod["volumes"]}

    assert volumes[mounts["/etc/esnode-meters"]]["secret"]["secretName"] == "pdus"


def test_the_pod_monitor_selects_the_pods_and_a_misspelt_value_is_refused():
    rendered = run(HELM, "template", "e", CHART, "--set=podMonitor.enabled=true")
    specs = {one["kind"]: one.get("spec") for one in yaml.safe_load_all(rendered)}

    assert specs["PodMonitor"]["selector"] == specs["DaemonSet"]["selector"]
    assert "racklabel" in run(HELM, "template", "e", CHART, "--set=cluster.racklabel=x", code=1)


def render(values, *flags):
    rendered = yaml.safe_load_all(run(HELM, "template", "e", CHART, "-f-", *flags, input=values))
    return {(one["kind"], one["metadata"]["name"]): one for one in rendered}


def test_ignored_conditions_are_set_only_on_request():
    def settings(values):
        (text,) = (
            one["data"]["esnode.toml"]
            for one in render(values).values()
            if "esnode.toml" in one.get("data", {})
        )
        return tomllib.loads(text)

    values = "config: {ignoreConditions: ['hardware_degraded:Fan 3', swap]}"

    assert "ignore_conditions" not in settings("{}")
    assert settings(values)["ignore_conditions"] == ["hardware_degraded:Fan 3", "swap"]


def test_budget_values_reach_the_signer(tmp_path):
    values = "budgets: {a: {power: 4kW, peak: 5kW, nodes: 1},"
    values += " b: {power: 4000, nodes: 2, static: {x: 9W}}}"
    file = tmp_path / "racks.json"
    file.write_text(render(values)["ConfigMap", "e-budgets"]["data"]["racks.json"])

    assert run_esnode(
        tmp_path, "power", "reconcile", str(file), "--dry-run"
    ).stdout.splitlines() == [
        "a: budget 4,000 W; slots for nodes: 1; peak 5,000 W",
        "b: budget 4,000 W; slots for nodes: 2; x 9 W",
    ]


SITE_TOML = """# row {{ a }}
[domains.row-a]
budget = "6 kW"
contains = ["r01", "r02"]
[Racks.r01]
budget = "4 kW"
Nodes = 1
[Racks]
r02 = { budget = 4000, nodes = 2 }
"""


@pytest.mark.parametrize("form", ["site.toml", "site.yaml", "site.json"])
def test_site_file_reaches_the_signer_and_requires_its_budgets(tmp_path, form):
    tables = tomllib.loads(SITE_TOML)
    site = {"site.toml": SITE_TOML, "site.yaml": yaml.safe_dump(tables), "site.json": tables}[form]

    rendered = render(yaml.safe_dump({"site": site}))

    (tmp_path / form).write_text(rendered["ConfigMap", "e-budgets"]["data"][form])
    shown = run_esnode(tmp_path, "power", "reconcile", str(tmp_path / form), "--dry-run").stdout
    assert shown.splitlines()[-1] == "row-a: budget 6,000 W; r01, r02"
    (signer,) = rendered["Deployment", "e-budgets"]["spec"]["template"]["spec"]["containers"]
    assert f"/etc/esnode-budgets/{form}" in signer["args"]
    texts = [one["data"] for (kind, _), one in rendered.items() if kind == "ConfigMap"]
    assert 'power_budget_racks = ["r01","r02"]' in str(texts)


def test_breaker_and_phases_reach_the_signer(tmp_path):
    site = "[racks.r01]\nnodes = 3\nbreaker = { amps = 16, volts = 400, phases = 3 }\n"
    site += 'phases = { L1 = "n1", L2 = "n2", L3 = "n3" }\n'

    rendered = render(yaml.safe_dump({"site": site}))

    (tmp_path / "site.toml").write_text(rendered["ConfigMap", "e-budgets"]["data"]["site.toml"])
    shown = run_esnode(tmp_path, "power", "reconcile", str(tmp_path / "site.toml"), "--dry-run")
    assert shown.stdout.splitlines() == [
        "r01: budget 8,868 W; slots for nodes: 3; peak 11,085 W",
        "wiring of r01: 16 A, 400 V, three-phase; 3 phases",
    ]


def test_ipv6_and_gpu_operator_values_reach_the_pods():
    values = "{bindAddress: '::', runtimeClassName: nvidia, podAnnotations: {a: b},"
    values += " gate: {enabled: true}}"

    objects = render(values, "-a", "admissionregistration.k8s.io/v1/MutatingAdmissionPolicy")

    config = tomllib.loads(objects["ConfigMap", "e"]["data"]["esnode.toml"])
    assert (config["listen_address"], config["cluster_bind"]) == ("[::]:9100", "[::]:7947")
    assert "http://[$(HOST_IP)]:9100" in str(objects["MutatingAdmissionPolicy", "default.e.gate"])
    pod = objects["DaemonSet", "e"]["spec"]["template"]
    assert (pod["metadata"]["annotations"]["a"], pod["spec"]["runtimeClassName"]) == ("b", "nvidia")


@pytest.mark.parametrize(
    ("gate", "is_injected", "warning"),
    [
        ("", False, "set gate.injectionApi"),
        ("injectionApi: admissionregistration.k8s.io/v1beta1", True, ""),
        ("injectionApi: admissionregistration.k8s.io/v1, inject: false", False, "inject is off"),
        ("require: true", False, ""),
    ],
)
def test_rendered_gate_has_its_policy_or_a_warning(gate, is_injected, warning):
    objects = render(f"{{budgets: {{a: {{power: 4kW, nodes: 1}}}}, gate: {{{gate}}}}}")

    shown = objects["DaemonSet", "e"]["metadata"].get("annotations", {}).get("esnode.io/warning")
    assert (("MutatingAdmissionPolicy", "default.e.gate") in objects) == is_injected
    assert warning in shown if warning else shown is None


@pytest.mark.parametrize(
    ("gate", "is_warned"),
    [("", True), ("image: public/esnode", False), ("imagePullSecrets: [{name: r}]", False)],
)
def test_gate_image_that_needs_a_secret_is_warned_of(gate, is_warned):
    values = f"{{imagePullSecrets: [{{name: r}}], gate: {{enabled: true, {gate}}}}}"

    objects = render(values, "-a", "admissionregistration.k8s.io/v1/MutatingAdmissionPolicy")

    assert ("From Kubernetes 1.35" in str(objects["DaemonSet", "e"]["metadata"])) == is_warned


def test_gpu_pod_gets_the_gates_own_image_user_and_pull_secrets(cluster):
    gate = {
        "enabled": True,
        "injectionApi": "admissionregistration.k8s.io/v1beta1",
        "image": "registry.example/gate:1",
        "imagePullSecrets": [{"name": "first"}, {"name": "second"}],
        "runAsUser": 1337,
    }
    objects = render(json.dumps({"gate": gate})).items()
    policies = [one for (_, name), one in objects if name == "default.e.gate"]
    policies = {"apiVersion": "v1", "kind": "List", "items": policies}

    def admitted(*secrets):
        container = {"name": "work", "image": "x", "resources": {"limits": {"nvidia.com/gpu": 1}}}
        spec = {"containers": [container], "imagePullSecrets": [{"name": one} for one in secrets]}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec}
        command = ("create", "--dry-run=server", "-o", "json", "-f", "-")
        return json.loads(cluster.kubectl(*command, stdin=json.dumps(pod)))["spec"]

    def secrets_of(spec):
        return sorted(one["name"] for one in spec["imagePullSecrets"])

    cluster.apply(policies)
    try:
        wait_until(lambda: "initContainers" in admitted(), seconds=60, why="the policy is active")
        (init,) = admitted()["initContainers"]
        assert (init["image"], init["securityContext"]["runAsUser"]) == (gate["image"], 1337)
        assert secrets_of(admitted()) == ["first", "second"]
        assert secrets_of(admitted("own", "second")) == ["first", "own", "second"]
    finally:
        cluster.kubectl("delete", "-f", "-", stdin=json.dumps(policies))
        wait_until(lambda: "initContainers" not in admitted(), seconds=60, why="the policy is gone")


@pytest.mark.parametrize(
    ("version", "value", "path"),
    [
        ("v1.34.1-gke.1127000", "", "/host/home/kubernetes/bin/nvidia/lib64"),
        ("v1.34.1-gke.1127000", "none", None),
        ("v1.34.1", "", None),
        ("v1.34.1", "/opt/nvidia/lib", "/host/opt/nvidia/lib"),
    ],
)
def test_agent_loads_nvml_from_the_host_on_gke(version, value, path):
    objects = render(f"driverLibraryDir: '{value}'", "--kube-version", version)

    (agent,) = objects["DaemonSet", "e"]["spec"]["template"]["spec"]["containers"]
    assert {one["name"]: one.get("value") for one in agent["env"]}.get("LD_LIBRARY_PATH") == path


def test_runtime_class_of_the_gpu_operator_is_detected(cluster):
    runtime = {"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "handler": "nvidia"}
    install = (HELM, "install", "detect", CHART, "--dry-run=server")
    assert "runtimeClassName" not in cluster.run(*install)
    cluster.apply(runtime | {"metadata": {"name": "nvidia"}})
    try:
        assert 'runtimeClassName: "nvidia"' in cluster.run(*install)
    finally:
        cluster.kubectl("delete", "runtimeclass", "nvidia")


def test_required_gate_rejects_only_gpu_pods_without_it(cluster):
    policies = [
        one
        for key, one in render("gate: {enabled: true, require: true}").items()
        if key[1] == "default.e.gate"
    ]
    policies = {"apiVersion": "v1", "kind": "List", "items": policies}

    def is_admitted(resource, *init):
        container = {"name": "work", "image": "x", "resources": {"limits": {resource: 1}}}
        spec = {
            "containers": [container],
            "initContainers": [{"name": one, "image": "x"} for one in init],
        }
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec}
        command = ("sh", "-c", "kubectl create --dry-run=server -f - 2>&1 || true")
        output = cluster.run(*command, stdin=json.dumps(pod))
        assert "created" in output or "needs the init container" in output
        return "created" in output

    cluster.apply(policies)
    try:
        wait_until(
            lambda: not is_admitted("nvidia.com/gpu"), seconds=60, why="the policy is active"
        )
        assert not is_admitted("nvidia.com/mig-1g.10gb", "other")
        assert not is_admitted("deviceclass.resource.kubernetes.io/gpu.nvidia.com")
        assert not is_admitted("example.com/gpu")
        assert not is_admitted("amd.com/cpx_nps4")
        assert is_admitted("nvidia.com/gpu", "esnode-gate")
        assert is_admitted("nvidia.com/hostdev")
    finally:
        cluster.kubectl("delete", "-f", "-", stdin=json.dumps(policies))


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("image: {tag: 20240131}", "image.tag was read as a number"),
        ("config: {orchestrator: {token: 123456789}}", "token was read as a number"),
        ("ports: {metrics: 7947}", "must differ"),
        ("site: site.toml", "pass the file's content"),
        ("site: {racks: {r01: {budget: 4kW}}}", "rack r01 needs its number of nodes"),
        ("{site: {racks: {a: {nodes: 1}}}, budgets: {a: {power: 9, nodes: 1}}}", "not both"),
        ("tsdb: {hostPath: history}", "hostPath"),
        ("nodeSelector: {gpu: true}", "nodeSelector"),
        ("budgets: {r01: {power: lots, nodes: 3}}", "power"),
        ("budgets: {r01: {power: 44kQ, nodes: 3}}", "r01.power (44kQ) is not a power value"),
        ("budgets: {r01: {power: 20kW, peak: 10kW, nodes: 3}}", "r01.peak (10kW) must be above"),
        ("budgets: {r01: {power: 4.5 kW, peak: 4500, nodes: 3}}", "must be above"),
    ],
)
def test_a_value_that_cannot_work_is_refused_before_installing(values, message):
    assert message in run(HELM, "template", "e", CHART, "-f", "-", input=values, code=1)


@pytest.mark.slow
def test_secrets_of_500_racks_apply_and_are_all_mounted(cluster, tmp_path):
    racks = [f"dc1-h2-r{number:04}" for number in range(500)]
    run_esnode(tmp_path, "cluster", "init", "big", "--keys-only")
    words = ("cluster", "kubernetes", "secrets", "-n", "big", "--founder=n1", "--rack")
    made = run_esnode(tmp_path, *words, ",".join(racks), timeout_seconds=300)
    assert "role operator for 500 racks" in made.stderr
    (tmp_path / "secrets.json").write_text(made.stdout)

    cluster.kubectl("apply", "-f", tmp_path / "secrets.json")

    rendered = filter(None, yaml.safe_load_all(run(HELM, "template", "e", CHART)))
    pod = next(one for one in rendered if one["kind"] == "DaemonSet")["spec"]["template"]["spec"]
    volume = next(one for one in pod["volumes"] if one["name"] == "invites")
    mounted = {source["secret"]["name"] for source in volume["projected"]["sources"]}
    secrets = cluster.get("secrets", "-n", "big")["items"]
    files = {key for one in secrets if one["metadata"]["name"] in mounted for key in one["data"]}
    assert files > {f"{kind}.{rack}" for kind in ("rack", "issuer") for rack in racks}
