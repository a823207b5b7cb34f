"""No key of a released JSON document has disappeared, and documents are as described."""

import random
from functools import partial
from typing import get_type_hints, is_typeddict

import pytest

from esnode.jobs.model.ids import make_job_id
from esnode.jobs.model.spec import KEYS
from esnode.model.codes import EventCode
from esnode.model.documents.job_spec import SpecDocument
from esnode.model.uncoded_text import decode_event
from tests.compat.interfaces import read_frozen
from tests.compat.json_keys import documents, key_paths
from tests.compat.openapi import checked_status, operations, violations
from tests.compat.racks import eventually
from tests.compat.release import LAST_RELEASE
from tests.support.builders.profiles import policy, profile_text

pytestmark = pytest.mark.xdist_group("json_keys")


def test_key_paths_generalize_lists_and_data_keys():
    document = {"gpus": [{"a": 1}, {"b": None}], "by_node": {"gpu-01": {"c": []}}}
    assert set(key_paths(document)) == {
        "$.gpus", "$.gpus[].a", "$.gpus[].b", "$.by_node", "$.by_node.*", "$.by_node.*.c",
    }  # fmt: skip


@pytest.fixture(scope="module")
def found(tmp_path_factory):
    with documents(tmp_path_factory.mktemp("rack")) as found:
        yield found


@pytest.mark.slow
@pytest.mark.process
def test_released_key_paths_remain(found):
    released = read_frozen(f"{LAST_RELEASE}-json")
    missing = {source: set(paths) for source, paths in released.items()}
    assert missing

    def all_were_seen(sources):
        for source in sources:
            if missing[source]:
                missing[source] -= found.paths(source)
        assert not {source: missing[source] for source in sources if missing[source]}

    # An estimate lists alternatives only where it is uncertain, as when caps hide the demand.
    estimate = "esnode power capacity"
    missing[estimate] -= found.paths(estimate)
    eventually(partial(all_were_seen, sorted(missing.keys() - {estimate})))
    with found.capped():
        eventually(partial(all_were_seen, [estimate]))


@pytest.mark.process
def test_real_events_have_known_codes_and_merge_by_them(found):
    def check():
        events = found.agents[0].get("/v1/cluster/timeline").json()["events"]
        codes = {EventCode(event["code"]) for event in events}
        assert codes >= {"job-started", "migration-completed", "thermal-changed", "limit-began"}
        assert codes.isdisjoint({"other", "job-changed"})
        for event in events:
            if event["rack_change"]:  # as an older agent's report of the same change is decoded
                assert decode_event(event) == (event["code"], event["rack_change"])

    eventually(check)


def test_openapi_check_finds_a_wrong_type_and_an_undeclared_key():
    schema = operations("get")["/v1/power/limits"]["responses"]["200"]["content"]
    document = {"schema": "esnode.power_limits/1", "now_unix_seconds": 1.0, "limits": []}

    assert not violations(schema["application/json"]["schema"], document)
    for change in (
        {"limits": [{}]},
        {"now_unix_seconds": "1"},
        {"schema": "esnode.jobs/1"},
        {"undeclared": 1},
    ):
        assert violations(schema["application/json"]["schema"], document | change)


@pytest.mark.slow
@pytest.mark.process
def test_reads_match_the_openapi_description(found):
    never_served = set()
    for path, operation in operations("get").items():
        url, access = found.url(path), operation["x-esnode-access"]
        statuses = {
            checked_status(agent, operation, "GET", url, is_socket=is_socket)
            for agent in found.agents
            for is_socket in {access != "tcp", access not in ("tcp", "both")}
        }
        if not statuses.intersection(map(int, operation["responses"].keys() - {"default"})):
            never_served.add(path)
    # The rack has no scheduler, and its running jobs can rule out a calibration.
    assert never_served <= {"/v1/scheduler", "/v1/control/calibration"}


@pytest.mark.slow
@pytest.mark.process
def test_changes_and_errors_match_the_openapi_description(found):
    spec = {"name": "described", "command": ["true"]}
    bodies = {
        "/v1/control/jobs/check": {"spec": spec},
        "/v1/jobs": {"spec": spec},
        "/v1/jobs/{job}/move": {"dry_run": True},
        "/v1/control/rules/pause": {"feature": "sharing", "reason": "upgrade"},
        "/v1/control/gpus/resume": {},
    }
    for path, operation in operations("post").items():
        request = partial(checked_status, found.agents[0], operation, "POST", found.url(path))
        body = operation["requestBody"]["content"]["application/json"]["schema"]
        if body["required"]:
            assert request(json={}) >= 400, path
        if path in bodies:
            assert not violations(body, bodies[path])
            assert request(json=bodies[path]) == 200, path


def post(agent, path, body, **segments):
    """Assert that a POST request succeeds, and that its body and its response match the OpenAPI
    description.
    """
    operation = operations("post")[path]
    assert not violations(operation["requestBody"]["content"]["application/json"]["schema"], body)
    assert checked_status(agent, operation, "POST", path.format(**segments), json=body) == 200, path


@pytest.mark.process
def test_a_jobs_life_matches_the_openapi_description(found):
    agent, job = found.agents[1], make_job_id(0.0, random.Random(1))
    spec = {"name": "described", "command": ["sleep", "600"], "placement": {"pinned": True}}

    def has_ended():
        assert [
            row["phase"] for row in agent.get("/v1/jobs").json()["jobs"] if row["id"] == job
        ] == ["ended"]

    post(agent, "/v1/jobs", {"job": job, "spec": spec})
    post(agent, "/v1/jobs/{job}/stop", {"purpose": "end"}, job=job)
    eventually(has_ended)
    post(agent, "/v1/jobs/{job}/resume", {"restart": True}, job=job)
    post(agent, "/v1/jobs/{job}/stop", {"purpose": "cancel"}, job=job)
    eventually(has_ended)
    post(agent, "/v1/jobs/{job}/delete-files", {}, job=job)


@pytest.mark.process
def test_control_policy_and_task_changes_match_the_openapi_description(found):
    agent = found.agents[1]
    profile = profile_text(policy("gpu_temp_celsius > 200", "alert"), name="described")
    figures = ("peak_flops_tflops", "mem_gb", "power_watts_idle", "power_watts_max", "current_load")

    post(agent, "/v1/control/rules/resume", {"feature": "preemption"})
    post(agent, "/v1/control/rules/undo", {})
    post(agent, "/v1/control/policy/plan", {"text": profile, "cluster": True})
    post(agent, "/v1/control/policy/apply", {"text": profile})
    post(agent, "/v1/control/policy/delete", {"name": "described"})
    post(agent, "/orchestrator/register", {"id": "described", **dict.fromkeys(figures, 0.5)})
    post(agent, "/orchestrator/submit", {"id": "described", "est_flops": 1.0})


@pytest.mark.process
def test_a_nodes_changes_match_the_openapi_description(found):
    agent = found.agents[2]

    post(agent, "/v1/control/gpus/release", {})
    post(agent, "/v1/control/gpus/resume", {})


def test_the_spec_type_has_exactly_the_keys_of_a_job_file():
    paths = set()
    for name, kind in get_type_hints(SpecDocument).items():
        paths |= {f"{name}.{key}" for key in get_type_hints(kind)} if is_typeddict(kind) else {name}
    assert paths == set(KEYS)
