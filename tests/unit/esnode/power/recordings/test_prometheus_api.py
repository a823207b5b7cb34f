"""Queries ask Thanos for raw samples from all its stores, and still work on other servers."""

import json
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qsl, urlsplit

import pytest

from esnode.power.recordings.prometheus_api import PrometheusApi

THANOS = {"max_source_resolution": "0s", "partial_response": "false"}
VICTORIA = {"deny_partial_response": "1"}
MATRIX = {"result": [{"metric": {}, "values": [[60, "690"]]}]}


@contextmanager
def api_of(answer):
    """Yield a client of a server that returns `answer(parameters)`, a status and a document."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
            status, document = answer(dict(parse_qsl(body or urlsplit(self.path).query)))
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(document).encode())

        def do_GET(self):
            self.do_POST()

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            with PrometheusApi(f"http://127.0.0.1:{server.server_port}") as api:
                yield api
        finally:
            server.shutdown()


def test_every_request_asks_for_raw_and_complete_data():
    requests = []

    def answer(parameters):
        requests.append(parameters)
        return 200, {"status": "success", "data": MATRIX if "query" in parameters else []}

    with api_of(answer) as api:
        api.evaluate("up", 0, 3_600_000, 3_600_000)
        list(api.samples("up", 0, 60_000))
        api.label_sets("up", 0, 60_000)

    expected = THANOS | VICTORIA
    assert [expected.items() <= parameters.items() for parameters in requests] == [True] * 3


def test_server_that_refuses_those_parameters_is_asked_without_them():
    def answer(parameters):
        if unknown := sorted(THANOS.keys() & parameters.keys()):
            return 400, {"error": {"message": f"Unknown name {unknown[0]!r}"}}
        return 200, {"status": "success", "data": MATRIX}

    with api_of(answer) as api:
        assert api.evaluate("up", 0, 60_000, 60_000) == [(60_000, 690.0)]


@pytest.mark.parametrize(
    ("status", "cause"),
    [
        (400, "too many points for the given step"),
        (422, "cannot select more than -search.maxSamplesPerQuery=1000 samples"),
    ],
)
def test_query_is_split_at_a_limit_that_victoriametrics_names_after_the_query(status, cause):
    def answer(parameters):
        if float(parameters["end"]) - float(parameters["start"]) > 60:
            error = f"error when executing query={parameters['query']!r}: {cause}"
            return status, {"status": "error", "errorType": "422", "error": error}
        return 200, {"status": "success", "data": MATRIX}

    with api_of(answer) as api:
        assert len(api.evaluate(" + ".join(["up"] * 100), 0, 180_000, 60_000)) == 2
