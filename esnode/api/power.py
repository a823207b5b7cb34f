"""The public route for rack power status."""

from esnode.api.responses import answer
from esnode.api.web import App, Request, Response
from esnode.power.controller import Powering
from esnode.power.status_rack import describe_power
from esnode.power.view import known_of


def add_power_routes(app: App, powering: Powering) -> None:
    """Add `GET /v1/power`."""

    @app.get("/v1/power")
    async def power(request: Request) -> Response:
        return answer(describe_power(known_of(powering)))
