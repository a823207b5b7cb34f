"""Who sees the names of users and jobs, and how they are removed for everyone else."""

import json
import os
import socket

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.agent.api.control_socket import Caller
from esnode.agent.api.names import documents
from esnode.agent.api.names.audience import Audience
from esnode.agent.api.names.series import scrape_without_names
from esnode.base.inputs.errors import BadValue
from esnode.config import Config
from esnode.config.name_access import parse_viewer
from esnode.model.documents.jobs import ClusterJob
from esnode.model.routes.table import ROUTES
from esnode.telemetry.metrics.render import escape_label
from tests.support.harness.agent.agents import REPOSITORY

PUBLIC = "203.0.113.7"


@pytest.mark.parametrize(
    ("client", "host", "listed", "is_private", "sees_names"),
    [
        ("127.0.0.1", "localhost:9100", (), False, True),
        ("::ffff:10.1.2.3", "10.0.0.1:9100", (), False, True),
        ("fd00::2", "[fd00::1]:9100", (), False, True),
        ("100.64.0.9", "gpu-01:9100", (), False, True),
        ("10.1.2.3", "GPU-01.lab.example.:9100", (), False, True),
        ("10.1.2.3", "esnode.monitoring.svc", (), False, True),
        ("127.0.0.1", "page.example:9100", (), False, False),
        ("127.0.0.1", "gpu-01.page.example", (), False, False),
        ("127.0.0.1", "proxy.example", ("proxy.example",), False, True),
        (PUBLIC, "localhost", (), False, False),
        (PUBLIC, "proxy.example", ("proxy.example",), False, False),
        (PUBLIC, "198.51.100.1", ("203.0.113.0/24",), False, True),
        ("127.0.0.1", "localhost", (), True, False),
        ("10.1.2.3", "gpu-01", ("10.1.2.3",), True, True),
    ],
)
async def test_who_sees_names_on_the_port(
    monkeypatch, client, host, listed, is_private, sees_names
):
    monkeypatch.setattr(socket, "getfqdn", lambda: "gpu-01.lab.example")
    audience = Audience(lambda: Config(names_visible_to=listed), lambda: is_private)
    scope = {"client": (client, 1), "headers": [(b"host", host.encode())]}

    assert (await audience.on_port(scope) is None) is sees_names


@pytest.mark.parametrize(("token", "sees_names"), [("t", True), ("wrong", False)])
async def test_token_shows_names(token, sees_names):
    config = Config(
        orchestrator_enabled=True, orchestrator_token="t", orchestrator_allow_public=True
    )
    scope = {"client": (PUBLIC, 1), "headers": [(b"authorization", f"Bearer {token}".encode())]}

    assert (await Audience(lambda: config, lambda: True).on_port(scope) is None) is sees_names


@pytest.mark.parametrize("is_private", [False, True])
async def test_private_data_restricts_other_users_on_the_socket(is_private):
    audience = Audience(Config, lambda: is_private)

    def scope(uid):
        return {"state": {"caller": Caller(pid=1, uid=uid, gid=uid)}}

    assert await audience.on_socket(scope(os.geteuid())) is None
    assert (await audience.on_socket(scope(54321)) is not None) is is_private


def test_caller_keeps_the_names_of_their_own_jobs():
    jobs = [
        {"id": "17", "name": f"{user}-run", "user": user, "state": "running", "new_key": user}
        for user in ("ada", "bob")
    ]
    kind = ROUTES["GET /v1/cluster/jobs"].document

    own, other = documents.without_names({"jobs": jobs}, kind, "ada")["jobs"]

    assert own == jobs[0]
    assert "bob" not in json.dumps(other)
    assert (other["id"], other["state"]) == ("17", "running")


def test_rules_name_only_types_and_keys_that_exist():
    schemas = json.loads((REPOSITORY / "docs/openapi.json").read_text())["components"]["schemas"]

    assert documents.SAFE_KEYS.keys() <= schemas.keys()
    for kind, keys in documents.NAMING_KEYS.items():
        assert set(keys.split()) <= schemas[kind]["properties"].keys(), kind


def test_series_that_coincide_are_served_once_or_not_at_all():
    scrape = (
        'esnode_gpu_job_info{uuid="a",job_id="7",user="ada"} 1\n'
        'esnode_gpu_job_info{uuid="a",job_id="7",user="bob"} 1\n'
        'esnode_work_memory_bytes{kind="docker",name="one"} 5\n'
        'esnode_work_memory_bytes{kind="docker",name="two"} 6\n'
        'esnode_gpu_info{name="H100"} 1\n'
    )

    assert scrape_without_names(scrape) == (
        'esnode_gpu_job_info{uuid="a",job_id="7"} 1\nesnode_gpu_info{name="H100"} 1\n'
    )


@given(st.text(min_size=1), st.text())
def test_no_character_of_a_name_breaks_its_removal(name, kept):
    other = f'kind="{escape_label(kept)}"'

    scrape = scrape_without_names(f'm{{{other},job_name="{escape_label(name)}"}} 1\n')

    assert scrape == f"m{{{other}}} 1\n"


@pytest.mark.parametrize(
    "entry", ["https://a.example", "a.example:9100", "*.example", "10.0.0.0/33"]
)
def test_entry_that_could_never_match_is_refused(entry):
    with pytest.raises(BadValue, match="not a network"):
        parse_viewer(entry)


NUMERIC_NAMES = ("4711", "2027-01-05_0.001", "d41d8cd98f00b204e9800998ecf8427e", "GPU-test")
JOB_ID = "01kx3a9h7v2m5q8w4e6r0t1y3z"


@pytest.mark.parametrize("name", NUMERIC_NAMES)
@pytest.mark.parametrize(
    ("route", "key", "row"),
    [
        ("/v1/cluster/jobs", "jobs", {"id": JOB_ID, "name": None, "why": None}),
        ("/v1/cluster/gpus", "gpus", {"jobs": [None], "job_ids": [JOB_ID]}),
        ("/v1/report", "rows", {"kind": "esnode", "id": JOB_ID, "name": None}),
        (
            "/v1/cluster/timeline",
            "events",
            {"kind": "job", "subject": None, "jobs": [None, JOB_ID]},
        ),
    ],
)
def test_name_is_hidden_whatever_it_looks_like(name, route, key, row):
    document = json.loads(json.dumps({key: [row]}).replace("null", f'"{name}"'))

    text = json.dumps(documents.without_names(document, ROUTES[f"GET {route}"].document))

    assert name not in text
    assert JOB_ID in text


@pytest.mark.parametrize(("kind", "is_kept"), [("slurm", True), ("docker", False)])
def test_number_is_an_id_only_for_slurm(kind, is_kept):
    report = {"rows": [{"kind": kind, "id": "4711"}]}
    scrape = f'esnode_work_memory_bytes{{kind="{kind}",name="4711"}} 5\n'

    hidden = documents.without_names(report, ROUTES["GET /v1/report"].document)

    assert ("4711" in json.dumps(hidden), "4711" in scrape_without_names(scrape)) == (is_kept,) * 2


def test_process_with_a_numeric_name_is_hidden():
    assert "4711" not in scrape_without_names('esnode_process_memory_bytes{name="4711"} 5\n')


@pytest.mark.parametrize(
    ("coded", "why", "fields"),
    [
        ({}, "(hidden)", None),
        ({"why_code": "later", "why_fields": {"owner": "ada", "count": 2}}, "(hidden)", {}),
        (
            {"why_code": "exited", "why_fields": {"exit_code": 3, "script": "ada.py"}},
            "ended with code 3",
            {"exit_code": 3},
        ),
        (
            {"why_code": "exited", "why_fields": {"exit_code": "ada"}},
            "ended with code (hidden)",
            {"exit_code": "(hidden)"},
        ),
    ],
)
def test_unknown_code_or_field_of_a_reason_is_hidden(coded, why, fields):
    job = {"why": "ended with code 3; ada's worker", **coded}

    shown = documents.without_names(job, ClusterJob)

    assert (shown["why"], shown.get("why_fields")) == (why, fields)
