"""The control socket's application, including the routes that change cluster membership.

The route table gives the roles. A request has taken effect when it returns 200.
"""

import structlog

from cluster.base.errors import PeerFault
from cluster.base.files import CredentialsError
from cluster.identity.enrolment import NodeKeys
from esnode.agent.api.access.requests import caller_name, set_subject
from esnode.agent.api.request_body import (
    BadRequest,
    base64_field,
    json_body,
    optional_string,
    required_string,
)
from esnode.agent.api.routes.cluster import add_cluster_routes
from esnode.agent.api.routes.job_terminal import add_terminal_route
from esnode.agent.api.routes.job_update import add_update_route
from esnode.agent.api.routes.jobs import add_job_controls, add_job_views
from esnode.agent.api.routes.orchestrator import add_orchestrator_routes
from esnode.agent.api.routes.power import add_power_routes
from esnode.agent.api.web import (
    App,
    HTTPException,
    Request,
    error_response,
)
from esnode.base.times import utc_text
from esnode.federation.service import ClusterService
from esnode.federation.view import ClusterView
from esnode.jobs.manager import WorkloadManager
from esnode.model.documents.membership import (
    AcceptedRecord,
    InstalledIssuer,
    JoinResult,
    LeaveResult,
    RenewalResult,
)
from esnode.model.routes.cluster import (
    INSTALL_ISSUER,
    JOIN,
    LEAVE,
    REJOIN,
    RENEW_CERTIFICATE,
    SUBMIT_RECORD,
)
from esnode.power.node.controller import PowerController

log = structlog.get_logger("esnode.control")


def make_control_app(
    cluster_service: ClusterService,
    view: ClusterView,
    power: PowerController | None = None,
    workloads: WorkloadManager | None = None,
) -> App:
    """Build the application for the control socket."""
    app = App()
    add_cluster_routes(app, cluster_service, view)
    if power is not None:
        add_power_routes(app, power)
    if workloads is not None:
        add_job_views(app, workloads)
        add_job_controls(app, workloads)
        add_terminal_route(app, workloads)
        add_update_route(app, workloads)
        add_orchestrator_routes(app, workloads)

    @app.serve(JOIN)
    async def join(request: Request) -> JoinResult:
        body = await json_body(request)
        keys, is_admitted = await cluster_service.join(
            required_string(body, "token"), optional_string(body, "name")
        )
        return _join_document(cluster_service, keys, is_admitted=is_admitted)

    @app.serve(REJOIN)
    async def rejoin(request: Request) -> JoinResult:
        keys, is_admitted = await cluster_service.rejoin()
        return _join_document(cluster_service, keys, is_admitted=is_admitted)

    @app.serve(LEAVE)
    async def leave(request: Request) -> LeaveResult:
        informed = await cluster_service.leave(by=await caller_name(request))
        return LeaveResult(schema=LEAVE.schema, informed=informed)

    @app.serve(SUBMIT_RECORD)
    async def records(request: Request) -> AcceptedRecord:
        body = await json_body(request)
        line = await cluster_service.submit_operator_record(
            base64_field(body, "payload"), base64_field(body, "signature")
        )
        set_subject(request, line)
        return AcceptedRecord(schema=SUBMIT_RECORD.schema, accepted=True, line=line)

    _add_certificate_routes(app, cluster_service)
    _add_error_handlers(app)
    return app


def _add_certificate_routes(app: App, cluster: ClusterService) -> None:
    @app.serve(RENEW_CERTIFICATE)
    async def renew(request: Request) -> RenewalResult:
        token = optional_string(await json_body(request), "token")
        renewer = cluster.renewer
        keys, is_admitted = await (renewer.by_token(token) if token else renewer.by_member())
        document: RenewalResult = {
            "schema": RENEW_CERTIFICATE.schema,
            "ends_at": utc_text(keys.identity.window.end_unix_seconds),
            "node": {"id": keys.identity.node_id.hex(), "name": keys.identity.name},
            "admitted": is_admitted,
            "detail": ""
            if is_admitted
            else _why_not_accepted(cluster, "accepted this certificate"),
        }
        return document

    @app.serve(INSTALL_ISSUER)
    async def issuer(request: Request) -> InstalledIssuer:
        installed = await cluster.renewer.install(
            required_string(await json_body(request), "issuer")
        )
        document: InstalledIssuer = {
            "schema": INSTALL_ISSUER.schema,
            "racks": list(installed.rights.racks),
            "ends_at": utc_text(installed.rights.window.end_unix_seconds),
            "warnings": cluster.renewer.expiry_warnings(installed),
        }
        return document


def _add_error_handlers(app: App) -> None:
    app.explain(BadRequest, lambda error: error_response(str(error), 400, "bad-order"))
    app.explain(PeerFault, lambda error: error_response(str(error), 409, "refused"))
    app.explain(
        CredentialsError, lambda error: error_response(str(error), 500, "identity-unusable")
    )
    app.explain(
        HTTPException, lambda error: error_response(error.detail.lower(), error.status_code)
    )


def _join_document(cluster: ClusterService, keys: NodeKeys, *, is_admitted: bool) -> JoinResult:
    identity = keys.identity
    detail = f"node {identity.name} is a member" if is_admitted else _why_not_accepted(cluster)
    members = cluster.host.view().gossip.members if cluster.host else ()
    if any(member.is_live and member.name == identity.name for member in members):
        detail += (
            f", but another live member is also named {identity.name}. Unless this machine "
            "replaces it, run `esnode cluster leave`, and join again with another --name"
        )
    return {
        "schema": JOIN.schema,
        "cluster": {"id": identity.cluster_id.hex(), "name": keys.authority.name},
        "node": {"id": identity.node_id.hex(), "name": identity.name, "rack": identity.rack},
        "admitted": is_admitted,
        "is_retrying": not is_admitted and not cluster.error,
        "detail": detail,
    }


def _why_not_accepted(cluster: ClusterService, what: str = "admitted this node") -> str:
    """Explain why no member has accepted this node's certificate yet."""
    host = cluster.host
    if cluster.error:
        return cluster.error
    reason = "" if host is None or host.last_failure is None else f": {host.last_failure}"
    return f"no member has {what} yet{reason}; the agent keeps retrying"
