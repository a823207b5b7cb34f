"""The public route for rack power status."""

from esnode.agent.api.web import App, Request
from esnode.control.freeze import FreezeMonitor
from esnode.federation.status.freezes import describe_freeze
from esnode.model.documents.power import NodePowerStatus
from esnode.model.routes.power import NODE_POWER
from esnode.power.node.controller import PowerController
from esnode.power.node.view import power_status_of
from esnode.power.report.status_rack import describe_power


def add_power_routes(app: App, controller: PowerController) -> None:
    """Add `GET /v1/power`."""
    monitor = FreezeMonitor(controller)

    @app.serve(NODE_POWER)
    async def power(request: Request) -> NodePowerStatus:
        document = describe_power(power_status_of(controller))
        if freeze := monitor.freeze:
            document["freeze"] = describe_freeze(freeze)
        return document
