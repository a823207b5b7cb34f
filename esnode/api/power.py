"""The public route for rack power status."""

from esnode.api.responses import json_response
from esnode.api.web import App, Request, Response
from esnode.power.controller import PowerController
from esnode.power.status_rack import describe_power
from esnode.power.view import power_status_of


def add_power_routes(app: App, powering: PowerController) -> None:
    """Add `GET /v1/power`."""

    @app.get("/v1/power")
    async def power(request: Request) -> Response:
        return json_response(describe_power(power_status_of(powering)))
