"""No route, page or stream gives the names of users and jobs to a caller who may not see them."""

import re
from contextlib import ExitStack

import httpx
import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from cluster.base.system import user_name
from esnode.model.routes.route import Role
from esnode.model.routes.table import ROUTES
from tests.compat.racks import ONE, TWO, UpgradingRack
from tests.support.harness.agent.agents import running_agent, wait_until
from tests.support.harness.programs import write_program

pytestmark = [pytest.mark.process, pytest.mark.xdist_group("hidden_names")]
FOREIGN = {"Host": "page.example"}
PAGES = ("", "rack=r01", f"node={ONE}", "view=gpus", "view=events", "view=jobs", "view=usage")


@pytest.fixture(scope="module")
def rack(tmp_path_factory):
    with ExitStack() as stack:
        rack = UpgradingRack(tmp_path_factory.mktemp("rack"), stack, None)
        rack.jobs = rack.populate()
        rack.run("cluster", "freeze", "--reason=canary", "--yes")
        rack.script(TWO, "sleep 600", "running", "--gpus=1", "--name=canary")
        yield rack


def targets(rack):
    values = {"rack": "r01", "text": 1, "limit": rack.limit, "job": rack.jobs["counter"]}
    for route in ROUTES.values():
        if route.on_tcp and route.role is Role.READER and route.name != "GET /events":
            yield route.name.partition(" ")[2].format(**values)
    yield "//v1/cluster/jobs?all=1"
    yield "/v1/cluster?view=all"
    yield "/v1/cluster/timeline?since=0"
    yield "/v1/history?metric=esnode_gpu_job_info"
    yield from (f"/v1/report?since=0&by={key}" for key in ("job", "user", "node"))
    yield from (f"/?{page}" for page in (*PAGES, f"job={rack.jobs['counter']}"))


def names_in(text):
    user = user_name()
    samples = re.sub(r"(?m)^#.*|source\W+counter", "", text)  # "counter" has two other meanings
    return re.findall(rf'.{{0,80}}(?:\b(?:counter|canary)\b|["(> ]{user}[")< ,]).{{0,30}}', samples)


@pytest.mark.slow
def test_no_route_or_page_has_a_name_for_a_foreign_host(rack):
    shown, leaks = set(), {}
    for name in (ONE, TWO):
        with httpx.Client(
            base_url=rack.agents[name].address, trust_env=False, timeout=60
        ) as client:
            for target in targets(rack):
                accept = {"Accept": "text/html" if target.startswith("/?") else "*/*"}
                url = rack.agents[name].address + target
                full = client.get(url, headers=accept)  # also fills the caches
                hidden = client.get(url, headers=accept | FOREIGN)
                assert hidden.status_code == full.status_code, (target, hidden.text)
                if names_in(full.text):
                    shown.add(target)
                    assert "names_visible_to" in hidden.text + str(hidden.headers), target
                if found := names_in(hidden.text):
                    leaks[target] = found[:3]

    assert leaks == {}
    assert shown >= {"/metrics", "/v1/jobs", "/v1/cluster/gpus", "/?view=jobs", "/tsdb/export"}


@pytest.mark.slow
@pytest.mark.parametrize("target", ["/events", "/v1/cluster/events?follow=1"])
def test_streams_have_no_names(rack, target):
    def first_lines(headers):
        url = rack.agents[TWO].address + target
        lines = []
        with httpx.stream("GET", url, headers=headers, trust_env=False, timeout=30) as response:
            for line in response.iter_lines():
                lines.append(line)
                if re.search(r"canary|\(hidden\)", line):
                    return "\n".join(lines)
        raise AssertionError(lines)

    assert names_in(first_lines({}))
    assert not names_in(first_lines(FOREIGN))


@pytest.mark.slow
def test_scrape_without_names_is_valid(rack):
    headers = FOREIGN | {"Accept": "application/openmetrics-text; version=1.0.0"}

    text = httpx.get(rack.agents[TWO].address + "/metrics", headers=headers, trust_env=False).text

    families = {family.name for family in text_string_to_metric_families(text)}
    assert "esnode_gpu_power_watts" in families


@pytest.mark.parametrize(
    ("setting", "flags", "is_hidden"),
    [
        ("none", (), False),
        ("jobs,usage,users", (), True),
        ("jobs,usage,users", ("--names-visible-to=127.0.0.0/8",), False),
    ],
)
def test_private_data_of_slurm_hides_names_from_the_port(tmp_path, setting, flags, is_hidden):
    write_program(tmp_path, f"echo 'PrivateData = {setting}'; touch '{tmp_path}/read'", "scontrol")
    slurm = ("--scheduler=slurm", f"--slurm-bin-path={tmp_path}")
    with running_agent(tmp_path, *slurm, *flags) as agent:
        wait_until((tmp_path / "read").exists, seconds=30, why="the agent asks Slurm")
        wait_until(
            lambda: ("notice" in agent.get("/v1/jobs").json()) is is_hidden, seconds=30, why="names"
        )
        transport = httpx.HTTPTransport(uds=str(agent.state_dir / "agent.sock"))
        with httpx.Client(transport=transport) as client:
            assert "notice" not in client.get("http://localhost/v1/jobs").json()
