"""`esnode power capacity --prometheus` against a real Prometheus that promtool has filled."""

import http.server
import json
import ssl
import threading

import httpx
import pytest
import trustme

from esnode.runtime.clock import unix_seconds
from tests.support.harness.agents import run_esnode
from tests.support.harness.prometheus_server import backfill, prometheus_in

pytestmark = [pytest.mark.process, pytest.mark.xdist_group("capacity-prometheus")]

START = int(unix_seconds()) - 3 * 86400
TIMES = range(START, START + 600, 15)
H100 = "NVIDIA H100 80GB HBM3"
DCGM = "DCGM_FI_DEV_POWER_USAGE"
PASSWORD_HASH = "$2b$04$hi30MAZW8wt5fd5VkLPIU.J87.bPDCWFK7vxzR8TGddW53.IVujca"
"""Of `s3cret`."""


def draws(node, times=TIMES):
    """Node 1 is busy, and node 2 is idle."""
    return [(at, 680 if node == 1 else 70) for at in times]


def dcgm(site, node, gpu, **more):
    return {
        "site": site, "instance": f"{site}-{node}.example.org:9400", "Hostname": f"{site}-{node}",
        "gpu": gpu, "UUID": f"GPU-{site}-{node}-{gpu}", "modelName": H100, **more,
    }  # fmt: skip


def series_of_gpu(node, gpu):
    """The same GPU at several sites, each recorded in its own way."""
    points, early, late = draws(node), TIMES[:20], TIMES[20:]
    yield DCGM, dcgm("plain", node, gpu), points
    yield DCGM, dcgm("twice", node, gpu, job="a"), points
    yield DCGM, dcgm("twice", node, gpu, job="b"), [(at + 4, watts) for at, watts in points]
    for instance in (1, 2, 7):
        yield DCGM, dcgm("mig", node, gpu, GPU_I_ID=instance), points
    for pod, times in (("abc", early), ("xyz", late)):
        name = f"dcgm-exporter-{pod}{node}"
        labels = dcgm("pods", node, gpu, Hostname=name, instance=name, pod=name)
        yield DCGM, labels, draws(node, times)
    yield DCGM, dcgm("replaced", node, gpu, UUID=f"GPU-old-{node}-{gpu}"), draws(node, early)
    yield DCGM, dcgm("replaced", node, gpu), draws(node, late)
    blanks = [(TIMES[-1] + 15, "NaN"), (TIMES[-1] + 30, 140737488355328)]
    yield DCGM, dcgm("gaps", node, gpu), (points[:12] if node == 1 else points) + blanks
    yield DCGM, dcgm("slow", node, gpu), draws(node, range(START, START + 7200, 300))
    yield DCGM, dcgm("capped", node, gpu), [(at, min(watts, 400)) for at, watts in points]
    yield "DCGM_FI_DEV_POWER_MGMT_LIMIT", dcgm("capped", node, gpu), [(at, 400) for at in TIMES]
    for site, draw, info in (
        ("smi", "nvidia_smi_power_draw_watts", "nvidia_smi_gpu_info"),
        ("esnode", "esnode_gpu_power_watts", "esnode_gpu_info"),
    ):
        labels = {"site": site, "instance": f"{site}-{node}:9835", "uuid": f"{site}-{node}-{gpu}"}
        yield draw, labels, points
        yield info, labels | {"name": H100}, [(at, 1) for at in TIMES]
    yield DCGM, dcgm("esnode", node, gpu), points  # the agent's alias
    for partition in (0, 1):
        labels = {"site": "amd", "hostname": f"amd-{node}", "card_model": "0x74a1"}
        labels |= {"gpu_id": 2 * gpu + partition, "gpu_partition_id": partition}
        yield "amd_gpu_package_power", labels, points
    yield DCGM, dcgm("metered", node, gpu), points


def all_series():
    for node in (1, 2):
        for gpu in range(4):
            yield from series_of_gpu(node, gpu)
        inlet = [(at + 7, 600 + 1.25 * 4 * watts) for at, watts in draws(node)]
        yield "ipmi_dcmi_power_consumption_watts", {"instance": f"metered-{node}:9290"}, inlet
        yield "pdu_outlet_watts", {"host": f"plain-{node}"}, inlet


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("prometheus")
    backfill(folder, all_series())
    return folder


@pytest.fixture(scope="module")
def url(folder):
    with prometheus_in(folder) as server:
        yield f"http://127.0.0.1:{server.port}"


def run(folder, url, site, *more, code=0):
    words = ["--prometheus", url, f'--select=site="{site}"', "--since=30d", "--budget=7kW", *more]
    done = run_esnode(folder, "power", "capacity", *words, timeout_seconds=120)
    assert done.returncode == code, done.stderr
    return done.stdout if code == 0 else done.stderr


def estimate(folder, url, site, *more):
    return json.loads(run(folder, url, site, "--json", *more))


def assumed(document, subject):
    return next(one["text"] for one in document["assumptions"] if one["subject"] == subject)


@pytest.fixture(scope="module")
def plain(folder, url):
    return estimate(folder, url, "plain")


def test_short_recording_is_found_and_compared_with_static_caps(plain):
    row = plain["rows"][0]

    assert [node["node"] for node in plain["demand"]] == ["plain-1", "plain-2"]
    assert assumed(plain, "GPU limits") == f"8 x {H100}: 200 to 700 W (the model's)"
    # 7 kW x 97 % x 92 % - 2 x 1,400 W leaves 431 W for each GPU, or 662 W for each busy one.
    assert row["static_speed_ratio"] == pytest.approx(0.77, abs=0.01)
    assert row["gpu_watts"] == pytest.approx(662, abs=1)
    assert plain["nodes_that_fit"] == {"static": 1, "strict": 2, "tuned_static": None, "peak": None}
    assert plain["warnings"] == []


@pytest.mark.parametrize("site", ["twice", "mig", "pods", "replaced", "smi", "esnode"])
def test_each_gpu_counts_once_however_it_is_labelled(folder, url, plain, site):
    document = estimate(folder, url, site)

    assert document["rows"] == plain["rows"]
    assert assumed(document, "GPU limits") == assumed(plain, "GPU limits")


@pytest.mark.parametrize(
    ("site", "warnings"), [("gaps", ["16 missing", "Gaps in"]), ("slow", ["300 s apart"])]
)
def test_gaps_are_reported_and_do_not_count_as_idle(folder, url, plain, site, warnings):
    document = estimate(folder, url, site)

    assert document["rows"] == plain["rows"]
    assert all(text in " ".join(document["warnings"]) for text in warnings)


def test_unknown_model_is_guessed_until_its_limits_are_given(folder, url, plain):
    assert "guessed" in estimate(folder, url, "amd")["warnings"][0]
    assert estimate(folder, url, "amd", "--gpu-min=200", "--gpu-max=700")["rows"] == plain["rows"]


def test_capped_draw_is_not_taken_for_demand(folder, url):
    document = estimate(folder, url, "capped")

    assert [node["estimated_ratio"] for node in document["demand"]] == [1, 0]
    assert document["rows"][0]["static_speed_ratio"] < 0.9
    assert assumed(document, "past limits") == "400 W (recorded), to be lifted"


@pytest.mark.parametrize("words", [["metered"], ["plain", "--node-power=pdu_outlet_watts"]])
def test_node_power_of_another_exporter_is_used(folder, url, words):
    document = estimate(folder, url, *words, "--peak=8.5kW")

    assert assumed(document, "node power") == "recorded for 2/2 nodes"
    assert assumed(document, "non-GPU draw").endswith("the meters suggest 972 W")
    assert document["rows"][0]["tuned_static_speed_ratio"] < document["rows"][0]["peak_speed_ratio"]


def test_text_gives_the_verdict_and_the_options(folder, url):
    text = run(folder, f"{url}/graph?g0.expr=up", "plain")

    assert "With 2 nodes, esnode is 22 points faster than static caps." in text
    assert "Nodes that fit at 95 % speed: 1 with static caps, 2 with esnode." in text
    assert "--gpu-min, --gpu-max" in text
    assert "gains nothing" in run(folder, url, "plain", "--budget=20kW")


def test_mistakes_get_one_clear_error(folder, url):
    assert "check --select" in run(folder, url, "nowhere", code=2)
    assert "try an earlier --since" in run(folder, url, "plain", "--since=1h", code=2)
    assert "path prefix" in run(folder, f"{url}/wrong", "plain", code=2)
    assert "rejected the query" in run(folder, url, "plain", '--select=site=~"("', code=2)
    assert "pass --node-label with" in run(folder, url, "plain", "--node-label=rack", code=2)


def test_private_ca_password_prefix_and_a_low_sample_limit(tmp_path, plain):
    backfill(tmp_path, (one for one in all_series() if one[1].get("site") == "plain"))
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    certificate = authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem
    certificate.write_to_path(tmp_path / "server.pem")
    tls = {"cert_file": "server.pem", "key_file": "server.pem"}
    web = {"tls_server_config": tls, "basic_auth_users": {"ops": PASSWORD_HASH}}
    (tmp_path / "web.yml").write_text(json.dumps(web))
    (tmp_path / "password").write_text("s3cret\n")
    trust = ssl.create_default_context(cafile=tmp_path / "ca.pem")

    def is_ready(port):
        ready = f"https://127.0.0.1:{port}/metrics/-/ready"
        return httpx.get(ready, auth=("ops", "s3cret"), verify=trust, trust_env=False).is_success

    flags = ("--web.config.file=web.yml", "--web.route-prefix=/metrics", "--query.max-samples=60")
    with prometheus_in(tmp_path, *flags, is_ready=is_ready) as server:
        url = f"https://ops@127.0.0.1:{server.port}/metrics/"
        document = estimate(tmp_path, url, "plain", "--ca-file=ca.pem", "--password-file=password")
        untrusted = run(tmp_path, url, "plain", code=3)
        wrong = url.replace("ops@", "ops:wr0ng@")
        denied = run(tmp_path, wrong, "plain", "--ca-file=ca.pem", code=4)

    assert document["rows"] == plain["rows"]
    assert "--ca-file" in untrusted
    assert "denied access" in denied
    assert "wr0ng" not in denied


def test_bearer_token_passes_a_gateway_that_is_briefly_busy(tmp_path, url, plain):
    refusals = [429]

    class Gateway(http.server.BaseHTTPRequestHandler):
        def forward(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            answer = httpx.Response(refusals.pop() if refusals else 401)
            if answer.status_code == 401 and self.headers["Authorization"] == "Bearer t0ken":
                form = {"Content-Type": "application/x-www-form-urlencoded"}
                answer = client.request(self.command, self.path, content=body, headers=form)
            self.send_response(answer.status_code)
            self.end_headers()
            self.wfile.write(answer.content)

        do_GET = do_POST = forward  # noqa: N815

    (tmp_path / "token").write_text("t0ken\n")
    with (
        httpx.Client(base_url=url, trust_env=False, timeout=60) as client,
        http.server.HTTPServer(("127.0.0.1", 0), Gateway) as server,
    ):
        threading.Thread(target=server.serve_forever, daemon=True).start()
        address = f"127.0.0.1:{server.server_port}"
        try:
            document = estimate(tmp_path, address, "plain", "--token-file=token")
        finally:
            server.shutdown()

    assert document["rows"] == plain["rows"]
