"""Service discovery, alerts and dashboards against a real Prometheus and three agents."""

import itertools
import json
import re
import runpy
import sys
from contextlib import ExitStack
from string import Template

import pytest

from tests.support.builders.meters import config_text, table
from tests.support.fakes.redfish import linked_pdus, reading, redfish_service
from tests.support.harness.agent.agents import (
    REPOSITORY,
    clean_environment,
    run_esnode,
    running_agent,
    wait_until,
)
from tests.support.harness.jobs.job_agents import end_all, job_command
from tests.support.harness.machines.systemd_hosts import run
from tests.support.harness.programs import write_program
from tests.support.harness.third_party.monitoring_stack import (
    DASHBOARDS,
    DOCKER,
    RULES,
    VARIABLES,
    discovering_prometheus,
)
from tests.support.harness.third_party.peer_processes import find_program
from tests.support.harness.training.paced_training import REPORTED_STEPS

pytestmark = pytest.mark.peers


def agent(folder, name):
    flags = ("--hardware=simulated:h100x2", "--cluster-bind=127.0.0.1:0", "--scrape-interval=1s")
    return running_agent(folder, *flags, name=name, state_dir=folder / name)


def flickering_pdus():
    """Run PDUs whose readings vary slightly, because the agent would take a constant one for a
    stuck meter.
    """
    bodies = itertools.cycle([json.dumps(reading(2000 + step)).encode()] for step in range(97))
    return linked_pdus(0, 2500) | {"PowerEquipment/RackPDUs/1/Metrics": lambda: next(bodies)}


def dashboard_queries():
    for path in DASHBOARDS.glob("*.json"):
        dashboard = json.loads(path.read_text())
        for panel in dashboard["panels"]:
            yield from (target["expr"] for target in panel["targets"])
        for variable in dashboard["templating"]["list"][1:]:
            series, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
            yield f'{series} and on ({label}) {{{label}="${label}"}}'


@pytest.mark.slow
def test_one_url_finds_the_rack_and_every_dashboard_query_returns_data(tmp_path):
    with ExitStack() as stack:
        pdu = stack.enter_context(redfish_service(flickering_pdus()))
        (tmp_path / "esnode.toml").write_text(config_text(table("redfish", 0, target=pdu.url)))
        stack.callback(end_all, tmp_path / "n2")
        n1, n2, n3 = (stack.enter_context(agent(tmp_path, name)) for name in ("n1", "n2", "n3"))
        assert n1.get("/v1/sd/prometheus").status == 409
        server = stack.enter_context(discovering_prometheus(tmp_path, n1.address))
        write_program(tmp_path, f'exec {sys.executable} -m esnode "$@"', "esnode")
        environment = clean_environment(tmp_path, PATH=f"{tmp_path}:/usr/bin:/bin")
        run("sh", DOCKER / "create-rack.sh", tmp_path, env=environment)

        def alerts():
            return {name for name, rule in RULES.items() if server.query(rule["expr"])}

        wait_until(lambda: server.one('sum(up{rack="r01"})') == 3, seconds=60, why="three targets")
        queries = [Template(query).substitute(VARIABLES) for query in dashboard_queries()]
        assert len(queries) > 50
        for query in queries:
            if re.search(r"_predicted_|esnode_work_|rack_power_(peak|limit)_watts\{", query):
                assert not server.query(query)  # test_dashboard_states.py has their states
                continue
            if "esnode_job_" in query or "_mig_" in query:  # test_layered_host.py has MIG
                continue
            wait_until(lambda query=query: server.query(query), seconds=30, why=query)
        wait_until(lambda: not alerts(), seconds=30, why="a healthy rack raises no alert")

        command = (sys.executable, str(REPORTED_STEPS))
        job_command(n2, "submit", "--gpus=1", "--node=n2", "--instrument", "--", *command)
        for query in (query for query in queries if "esnode_job_" in query):
            wait_until(lambda query=query: server.query(query), seconds=120, why=query)

        n3.process.kill()
        run(
            "esnode",
            f"--state-dir={tmp_path}/n2",
            "simulated",
            "fault",
            "0",
            "xid",
            "79",
            env=environment,
        )
        expected = {"EsnodeNodeFailed", "EsnodeAgentDown", "EsnodeGpuFatalXid"}
        wait_until(lambda: alerts() >= expected, seconds=60, why=str(expected))
        failed = n1.get("/v1/sd/prometheus").text
        assert f"127.0.0.1:{n3.port}" in failed


def test_a_failed_node_of_another_rack_stays_listed_until_it_is_removed(tmp_path):
    def esnode(node, *words):
        done = run_esnode(tmp_path, f"--state-dir={tmp_path / node}", "cluster", *words)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def others():
        return [
            (*group["targets"], group["labels"]["rack"], group["labels"]["__meta_esnode_state"])
            for group in json.loads(n1.get("/v1/sd/prometheus").body)[1:]
        ]

    with agent(tmp_path, "n1") as n1:
        esnode("n1", "init", "lab", "--name=n1")
        with agent(tmp_path, "n2") as n2:
            esnode("n2", "join", "--name=n2", esnode("n1", "invite", "--rack=r02"))
            target = f"127.0.0.1:{n2.port}"
            wait_until(lambda: others() == [(target, "r02", "alive")], seconds=30, why="listed")
        wait_until(lambda: others() == [(target, "r02", "failed")], seconds=60, why="failed")
        esnode("n1", "recover", "n2", "--powered-off", "--yes")
        wait_until(lambda: others() == [], seconds=30, why="removed")


def test_every_alert_is_tested_has_a_runbook_and_uses_known_metrics():
    run(find_program("promtool"), "test", "rules", DASHBOARDS / "alerts.test.yaml")
    metrics = (REPOSITORY / "docs/metrics.md").read_text()
    for name, rule in RULES.items():
        assert name in (DASHBOARDS / "alerts.test.yaml").read_text()
        assert rule["annotations"]["runbook"]
        assert [m for m in re.findall(r"esnode_\w+", rule["expr"]) if f"`{m}`" not in metrics] == []


def test_the_dashboards_match_their_generator():
    rendered = runpy.run_path(str(REPOSITORY / "docs/_tools/dashboards.py"))["render"]()

    assert rendered == {path.name: path.read_text() for path in DASHBOARDS.glob("*.json")}


def test_the_command_prints_the_shipped_files(tmp_path):
    options = "--alert-rules", *(f"--dashboard={name}" for name in ("node", "rack", "fleet"))
    files = DASHBOARDS / "alerts.yaml", *DASHBOARDS.glob("*.json")

    printed = {run_esnode(tmp_path, "metrics", option).stdout for option in options}

    assert printed == {path.read_text() for path in files}
