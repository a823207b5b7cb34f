"""The public route for rack power status."""

from esnode.api.responses import json_response
from esnode.api.web import App, Request, Response
from esnode.control.freeze import FreezeMonitor
from esnode.federation.freeze_status import describe_freeze
from esnode.power.controller import PowerController
from esnode.power.report.status_rack import describe_power
from esnode.power.view import power_status_of


def add_power_routes(app: App, controller: PowerController) -> None:
    """Add `GET /v1/power`."""
    monitor = FreezeMonitor(controller)

    @app.get("/v1/power")
    async def power(request: Request) -> Response:
        document = describe_power(power_status_of(controller))
        if freeze := monitor.freeze:
            document["freeze"] = describe_freeze(freeze)
        return json_response(document)
