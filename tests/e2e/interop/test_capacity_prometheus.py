"""`esnode power capacity --prometheus` against a real Prometheus that promtool has filled."""

import http.server
import json
import os
import re
import shlex
import ssl
import subprocess
import sys
import threading
from contextlib import contextmanager
from urllib.parse import parse_qsl, unquote_plus

import httpx
import pytest
import trustme

from esnode.base.clock import unix_seconds
from tests.support.builders.power_logs import FORMS, History, estimate_of, result_of
from tests.support.harness.agent.agents import REPOSITORY, run_esnode
from tests.support.harness.third_party.prometheus_server import backfill, prometheus_in
from tests.support.harness.views.html_pages import read_page

pytestmark = [pytest.mark.process, pytest.mark.xdist_group("capacity-prometheus")]

START = int(unix_seconds()) - 3 * 86400
TIMES = range(START, START + 600, 15)
GENERATED = History(seed=1, start=START)
H100 = "NVIDIA H100 80GB HBM3"
DCGM = "DCGM_FI_DEV_POWER_USAGE"
DCGM_4_9 = "DCGM_FI_DEV_BOARD_POWER_WATTS"
PASSWORD_HASH = "$2b$04$hi30MAZW8wt5fd5VkLPIU.J87.bPDCWFK7vxzR8TGddW53.IVujca"
"""The bcrypt hash of the password `s3cret`."""


def draws(node, times=TIMES):
    """Return the GPUs' draws: node 1 is busy, and node 2 is idle."""
    return [(at, 680 if node == 1 else 70) for at in times]


def dcgm(site, node, gpu, **more):
    return {
        "site": site, "instance": f"{site}-{node}.example.org:9400", "Hostname": f"{site}-{node}",
        "gpu": gpu, "UUID": f"GPU-{site}-{node}-{gpu}", "modelName": H100, **more,
    }  # fmt: skip


def series_of_gpu(node, gpu):
    """Return one GPU's series as several sites would record it, each in its own way."""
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
    yield DCGM, dcgm("upgraded", node, gpu), draws(node, early)
    yield DCGM_4_9, dcgm("upgraded", node, gpu), draws(node, late)
    labels = dcgm("current", node, gpu)
    yield DCGM_4_9, labels, [(at, min(watts, 400)) for at, watts in points]
    yield "DCGM_FI_DEV_BOARD_POWER_LIMIT_ENFORCED_WATTS", labels, [(at, 400) for at in TIMES]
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
        yield "amd_gpu_average_package_power", labels, [(at, 0) for at, _ in points]
    yield DCGM, dcgm("metered", node, gpu), points
    yield DCGM, dcgm("localhost", node, gpu, Hostname="localhost"), points
    yield DCGM, dcgm("cloned", node, gpu, Hostname="ubuntu"), points
    old = dcgm("renamed", node, gpu, Hostname=f"gpu-0{node}")
    new = {key.replace("Hostname", "hostname"): value for key, value in old.items()}
    yield DCGM, old if node == 1 else new, draws(node, early)
    yield DCGM, new, draws(node, late)
    yield DCGM, dcgm("racks", node, gpu, rack="r02"), points
    yield DCGM, dcgm("racks", node + 2, gpu, rack="r01"), draws(1)
    day = range(START - 86400, START, 60)
    yield (
        DCGM,
        dcgm("day", node, gpu),
        [(at, 690 if at in day[700:702] else 100 + at // 600 * node % 530) for at in day],
    )


def all_series():
    for at, node, gpu, watts in sorted(GENERATED.rows, key=lambda row: row[1:3]):
        labels = {"site": "generated", "hostname": node, "gpu": gpu}
        yield DCGM, labels, [(int(at.timestamp()), watts)]
    for node in (1, 2):
        for gpu in range(4):
            yield from series_of_gpu(node, gpu)
        inlet = [(at + 7, 600 + 1.25 * 4 * watts) for at, watts in draws(node)]
        yield "ipmi_dcmi_power_consumption_watts", {"instance": f"metered-{node}:9290"}, inlet
        yield "pdu_outlet_watts", {"host": f"plain-{node}-bmc"}, inlet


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
    assert plain["nodes_that_fit"] == {"static": 1, "strict": 2} | dict.fromkeys(
        ("tuned_static", "best_fixed", "peak")
    )
    assert plain["warnings"] == []


@pytest.mark.parametrize(
    "site", ["twice", "mig", "pods", "replaced", "smi", "esnode", "localhost", "cloned", "renamed"]
)
def test_each_gpu_counts_once_however_it_is_labelled(folder, url, plain, site):
    document = estimate(folder, url, site)

    assert document["rows"] == plain["rows"]
    assert document["recording"]["highest_watts"] == 1450 + 1.25 * 4 * (680 + 70)
    assert assumed(document, "GPU limits") == assumed(plain, "GPU limits")


@pytest.mark.parametrize(("site", "first_word"), [("smi", "Install"), ("esnode", "Put")])
def test_site_whose_agents_were_read_is_not_told_to_install_them(folder, url, site, first_word):
    first_step, *_ = estimate(folder, url, site)["outlook"]["recommendation"]["steps"]

    assert first_step.split()[0] == first_word


@pytest.mark.parametrize(
    ("site", "warnings"), [("gaps", ["16 missing", "Gaps in"]), ("slow", ["300 s apart"])]
)
def test_gaps_are_reported_and_do_not_count_as_idle(folder, url, plain, site, warnings):
    document = estimate(folder, url, site)

    assert document["rows"] == plain["rows"]
    assert all(text in " ".join(document["warnings"]) for text in warnings)


def test_unknown_model_is_guessed_until_its_limits_are_given(folder, url, plain):
    warnings = estimate(folder, url, "amd")["warnings"]
    assert "guessed" in warnings[0]
    assert "were ignored" not in " ".join(warnings)
    assert estimate(folder, url, "amd", "--gpu-min=200", "--gpu-max=700")["rows"] == plain["rows"]


def test_recording_continues_when_dcgm_exporter_renames_its_metrics(folder, url, plain):
    document = estimate(folder, url, "upgraded")

    assert document["rows"] == plain["rows"]
    assert document["recording"]["to"] == plain["recording"]["to"]


@pytest.mark.parametrize("site", ["capped", "current"])
def test_capped_draw_is_not_taken_for_demand(folder, url, site):
    document = estimate(folder, url, site)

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
    text = run(folder, f"{url}/graph?g0.expr=up", "plain", "--wide")

    assert re.search(r"static caps +[#.]+ +77%\n +esnode +[#.]+ +99%", text)
    assert "the best fixed limits" in text
    assert "Nodes that fit at 95% speed: 1 with static caps, 2 with esnode." in text
    assert "--gpu-min, --gpu-max" in text
    assert "gains nothing" in run(folder, url, "plain", "--budget=20kW", "--wide")


@pytest.mark.slow
def test_mistakes_get_one_clear_error(folder, url):
    assert "check --select. The labels are: Hostname (capped-1, " in run(
        folder, url, "nowhere", code=2
    )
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


@contextmanager
def gateway(url, respond):
    """Run a proxy in front of a server, which handles requests with `respond(headers, query,
    forward)`.
    """

    class Gateway(http.server.BaseHTTPRequestHandler):
        def answer(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            form = {"Content-Type": "application/x-www-form-urlencoded"}
            response = respond(
                self.headers,
                unquote_plus(self.path + body.decode()),
                lambda: client.request(self.command, self.path, content=body, headers=form),
            )
            self.send_response(response.status_code)
            self.end_headers()
            self.wfile.write(response.content)

        do_GET = do_POST = answer  # noqa: N815

    with (
        httpx.Client(base_url=url, trust_env=False, timeout=60) as client,
        http.server.HTTPServer(("127.0.0.1", 0), Gateway) as server,
    ):
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def test_bearer_token_passes_a_gateway_that_is_briefly_busy(tmp_path, url, plain):
    refusals = [429]

    def respond(headers, query, forward):
        if not refusals and headers["Authorization"] == "Bearer t0ken":
            return forward()
        return httpx.Response(refusals.pop() if refusals else 401)

    (tmp_path / "token").write_text("t0ken\n")
    with gateway(url, respond) as address:
        assert estimate(tmp_path, address, "plain", "--token-file=token")["rows"] == plain["rows"]


@pytest.mark.slow
def test_rules_of_mimir_google_and_azure_are_met(folder, url):
    def respond(headers, query, forward):
        if headers["X-Scope-OrgID"] != "lab":
            return httpx.Response(401, text="no org id\n")
        if "__name__" in query:
            return httpx.Response(400, json={"error": "name one metric"})
        return httpx.Response(200, text=forward().text.lower())

    with gateway(url, respond) as address:
        assert "no org id); pass --header" in run(folder, address, "plain", code=4)
        for site in ("metered", "capped"):
            document = estimate(folder, address, site, "--header=X-Scope-OrgID: lab")
            assert document["outlook"] == estimate(folder, url, site)["outlook"]


def through(folder, url, rewrite, *words):
    """Run the capacity estimate through a proxy.

    `rewrite` changes each request's parameters, or returns None to reject the request.
    """

    def respond(headers, query, forward):
        request = forward().request
        text = request.content.decode() or request.url.query.decode()
        if (form := rewrite(request.url.path, dict(parse_qsl(text)))) is None:
            return httpx.Response(400, json={"status": "error", "error": "not supported"})
        return client.post(request.url.path, data=form)

    with (
        httpx.Client(base_url=url, trust_env=False, timeout=60) as client,
        gateway(url, respond) as address,
    ):
        return estimate(folder, address, *words)


@pytest.mark.slow
def test_whole_history_is_read_if_ranges_are_aligned_as_by_thanos(folder, url):
    def align(path, form):
        if path.endswith("query_range"):
            step_ms = round(1000 * float(form["step"]))
            for key in ("start", "end"):
                form[key] = round(1000 * float(form[key])) // step_ms * step_ms / 1000
        return form

    words = "day", "--budget=8kW", "--until=73h"
    direct, aligned = estimate(folder, url, *words), through(folder, url, align, *words)

    assert aligned["recording"]["above_budget_seconds"] == 120
    assert aligned["recording"]["from"] == direct["recording"]["from"]
    assert aligned["recording"]["highest_watts"] == direct["recording"]["highest_watts"]


@pytest.mark.slow
def test_old_racks_and_meters_are_found_if_series_are_listed_as_by_azure(folder, url, plain):
    def restrict(path, form):
        if not path.endswith("series"):
            return form
        start = max(float(form["start"]), float(form["end"]) - 12 * 3600)
        return None if "~" in form["match[]"] else form | {"start": start}

    metered = through(folder, url, restrict, "metered")

    assert assumed(metered, "node power") == "recorded for 2/2 nodes"
    assert through(folder, url, restrict, "racks", "r02")["rows"] == plain["rows"]


@pytest.mark.parametrize(
    "data", ["7", "[7]", '{"result": [{"metric": {}, "values": [[NaN, "1"]]}]}']
)
def test_malformed_reply_gets_one_line(folder, url, data):
    reply = httpx.Response(200, text=f'{{"status": "success", "warnings": 1, "data": {data}}}')
    with gateway(url, lambda *_: reply) as address:
        for words in ((), ("--by=rack",)):
            (line,) = run(folder, address, "plain", *words, code=2).splitlines()
            assert "malformed" in line


@pytest.mark.slow
def test_short_overload_and_the_gain_do_not_depend_on_the_period(folder, url):
    first, second = (
        estimate(folder, url, "day", "--budget=8kW", f"--since={age}") for age in ("101h", "90d")
    )

    assert first == second
    read = first["recording"]
    assert (read["highest_watts"], read["above_budget_seconds"]) == (1450 + 10 * 690, 120)
    assert max(one["watts"] for one in read["highest_draws"]) == read["highest_watts"]
    earlier = estimate(folder, url, "day", "--budget=8kW", "--until=90h")
    assert earlier["recording"]["above_budget_seconds"] == 0


def test_metered_rack_is_judged_after_calibration(folder, url):
    document = estimate(folder, url, "metered", "--budget=4.9kW")
    # The meter shows 972 W, and a calibration stores that with its margin of 5%.
    given = estimate(folder, url, "metered", "--budget=4.9kW", "--rest=1021")["rows"][0]

    outlook = document["outlook"]
    assert outlook["rows"][0]["gpu_watts"] is not None
    assert outlook["rows"][0]["strict_speed_ratio"] == pytest.approx(
        given["speed_ratio"], abs=0.005
    )
    assert outlook["alternatives"][0]["missing_watts"] == document["rows"][0]["missing_watts"] > 0
    assert document["recording"]["highest_watts"] == 1200 + 5 * 750


def test_plan_leaves_shadow_mode_to_calibrate(folder, url):
    document = estimate(folder, url, "metered", "--budget=4.9kW", "--peak=6.1kW")

    (step,) = (one for one in document["outlook"]["recommendation"]["steps"] if "calibrate" in one)
    assert 'power_control = "enforce"' in step
    assert "esnode power calibrate --self-test --apply" in step


@pytest.mark.slow
def test_racks_are_ranked_by_gain_and_selected_by_name(folder, url, plain):
    racks = estimate(folder, url, "racks", "--by=rack")["racks"]

    chosen = [(one["rack"], one["outlook"]["recommendation"]["method"]) for one in racks]
    assert chosen == [("r02", "peak"), ("r01", None)]
    assert estimate(folder, url, "racks", "r02", "--select=")["rows"] == plain["rows"]
    assert "rack (r01, r02)" in run(folder, url, "racks", "r09", "--select=", code=2)


def test_server_and_logs_give_the_same_result(tmp_path, url):
    from_logs = estimate_of(tmp_path, *FORMS["nvidia-smi"](GENERATED))
    document = estimate_of(tmp_path, {}, f"--prometheus={url}", "--select=site=generated")

    assert result_of(document) == result_of(from_logs)


def readme_estimate(url):
    readme = (REPOSITORY / "README.md").read_text()
    command = re.search(r"(?m)^    (\S*esnode power capacity --prometheus.*)", readme)[1]
    return command.replace("http://prometheus:9090", url)


@pytest.mark.slow
def test_readme_estimate_runs_after_the_readme_install(tmp_path, url):
    """The README's capacity estimate runs after the README's install command, which uses the
    package index and no extras. The recorded nodes have both old and new labels.
    """
    install = re.search(
        r"(?m)^    (python3 -m venv .*) && \S+ demo$", (REPOSITORY / "README.md").read_text()
    )[1]
    for name in (
        "cluster",
        "esnode",
        "simulations",
        "docs",
        "deploy",
        "pyproject.toml",
        "README.md",
        "LICENSE",
        "MANIFEST.in",
    ):
        (tmp_path / name).symlink_to(REPOSITORY / name)
    environment = {
        key: value for key, value in os.environ.items() if not key.startswith(("PYTHON", "ESNODE"))
    }
    environment |= {"PIP_RETRIES": "1", "PIP_COMPILE": "0"}

    def shell(command):
        return subprocess.run(
            ["sh", "-c", command], cwd=tmp_path, env=environment, capture_output=True, text=True
        )

    installed = shell(install.replace("python3", shlex.quote(sys.executable), 1))
    if "(from versions: none)" in installed.stderr:
        pytest.skip("the package index is unreachable")
    assert installed.returncode == 0, installed.stderr
    environment["PATH"] = os.defpath
    done = shell(readme_estimate(url))

    assert done.returncode == 0, done.stderr
    assert re.search("Read 2 nodes with 8 GPUs, .* cover 100%", done.stdout)
    assert read_page((tmp_path / "gain.html").read_text()).charts == 2
