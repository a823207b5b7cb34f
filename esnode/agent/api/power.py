"""The public route for rack power status."""

from esnode.agent.api.responses import json_response
from esnode.agent.api.web import App, Request, Response
from esnode.control.freeze import FreezeMonitor
from esnode.federation.status.freezes import describe_freeze
from esnode.power.node.controller import PowerController
from esnode.power.node.view import power_status_of
from esnode.power.report.status_rack import describe_power


def add_power_routes(app: App, controller: PowerController) -> None:
    """Add `GET /v1/power`."""
    monitor = FreezeMonitor(controller)

    @app.get("/v1/power")
    async def power(request: Request) -> Response:
        document = describe_power(power_status_of(controller))
        if freeze := monitor.freeze:
            document["freeze"] = describe_freeze(freeze)
        return json_response(document)
