"""A job's URLs can name the port that each of its attempts gets."""

import json
from urllib.parse import urlsplit

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.jobs.inventory.metering import metrics_url_of
from esnode.jobs.model.job import Job
from esnode.jobs.model.own_port import stored_url, url_with_port
from esnode.jobs.model.spec_parser import spec_of
from esnode.jobs.model.stored_spec import encode_stored_spec
from esnode.model.job_states import Phase
from tests.support.builders.job_records import JOB


def server(url):
    engine = {"kind": "vllm", "url": url}
    spec = spec_of({"name": "chat", "command": ["vllm"], "adapter": "engine", "engine": engine})
    return Job(id=JOB, epoch=1, phase=Phase.RUNNING, spec=spec)


@pytest.mark.parametrize("port", ["$ESNODE_JOB_PORT", "${ESNODE_JOB_PORT}", "0"])
@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]"])
def test_server_is_scraped_at_its_own_port_once_that_is_known(host, port):
    job = server(f"http://{host}:{port}/api")

    assert metrics_url_of(job.spec) is None
    assert metrics_url_of(job.with_port(20123).spec) == f"http://{host}:20123/api/metrics"
    stored = json.loads(encode_stored_spec(job.spec))
    assert urlsplit(stored["engine"]["url"]).port == 0


def test_fixed_port_stays():
    job = server("http://127.0.0.1:8000")

    assert job.with_port(20123) is job


@given(st.text("a/:0$", max_size=12), st.integers(1, 65535))
def test_only_the_port_is_replaced(path, port):
    stored = stored_url(f"http://host:$ESNODE_JOB_PORT/{path}")

    assert url_with_port(stored, port) == f"http://host:{port}/{path}"
