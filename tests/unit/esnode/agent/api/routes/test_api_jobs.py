"""The job routes' responses to lookups by name and to invalid requests."""

from types import SimpleNamespace
from typing import Any

import httpx

from esnode.agent.api.request_body import BadRequest, json_body
from esnode.agent.api.routes.jobs import add_job_views
from esnode.agent.api.web import App, Request, Response
from esnode.model.routes.route import Role, Route


def client_of(app: App) -> httpx.AsyncClient:
    return httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://node")


async def test_readiness_check_for_a_job_on_another_node_reports_no_job() -> None:
    app, workloads = (
        App(),
        SimpleNamespace(views=lambda text="": (), journal=SimpleNamespace(folder=None)),
    )
    stands_in: Any = workloads
    add_job_views(app, stands_in)

    answer = await client_of(app).get("/v1/jobs/serve/ready")

    assert (answer.status_code, answer.json()["code"]) == (404, "no-such-job")
    assert answer.json()["error"] == "no job 'serve' on this node"


async def test_duplicate_json_key_is_rejected() -> None:
    app = App()

    @app.serve(Route("POST /order", "", str, Role.READER))
    async def order(request: Request) -> Response:
        return Response(str(await json_body(request)))

    app.explain(BadRequest, lambda error: Response(str(error), 400))

    answer = await client_of(app).post("/order", content=b'{"spec": {"name": "a", "name": "b"}}')

    assert (answer.status_code, answer.text) == (400, "the body: duplicate key 'name'; keep one")
