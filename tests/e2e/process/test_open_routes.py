"""SECURITY.md lists exactly the routes that answer without a token."""

import re

import httpx
import pytest

from esnode.agent.api import endpoints
from esnode.agent.node import Node
from esnode.config import Config, LoadedConfig
from tests.architecture.source_files import ROOT
from tests.support.harness.agent.agents import running_agent

pytestmark = pytest.mark.process


def tcp_routes(monkeypatch, config):
    """Every (method, path) that the agent registers on its TCP port."""
    apps = []
    monkeypatch.setattr(endpoints, "with_metrics", lambda board, app: apps.append(app))
    loaded = LoadedConfig(config=config, origins={}, file=None)
    Node(loaded, reload=None, environment={})._endpoints.make_server(config)
    routes = {
        (method, rule.rule.replace("<", "{").replace(">", "}"))
        for rule in apps[0].quart.url_map.iter_rules()
        for method in rule.methods
    }
    return {route for route in routes if route[0] != "HEAD"} | {("GET", "/metrics")}


def test_security_page_lists_every_open_route(tmp_path, monkeypatch):
    section = (ROOT / "SECURITY.md").read_text().split("## Unauthenticated")[1].split("\n## ")[0]
    listed = {("GET", path) for path in re.findall("`(/[^` ]*)`", section)}
    assert tcp_routes(monkeypatch, Config()) == listed

    with_token = Config(orchestrator_enabled=True, orchestrator_token="t")
    answered = set()
    with (
        running_agent(tmp_path, "--orchestrator-enabled=true", "--orchestrator-token=t") as agent,
        httpx.Client(base_url=f"http://127.0.0.1:{agent.port}", trust_env=False, timeout=30) as web,
    ):
        for method, path in tcp_routes(monkeypatch, with_token):
            with web.stream(method, re.sub("{.*?}", "1", path)) as response:
                if response.status_code != 401:
                    answered.add((method, path))
    assert answered == listed


def test_job_named_ready_needs_the_token(tmp_path):
    with running_agent(tmp_path, "--orchestrator-enabled=true", "--orchestrator-token=t") as agent:
        assert agent.get("/v1/jobs/ready").status == 401
