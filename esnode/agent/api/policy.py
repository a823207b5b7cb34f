"""Routes of efficiency profiles, which are sets of rules that save energy on a node.

The handlers import their modules on first use, so that an agent without profiles never loads them.
"""

from typing import TYPE_CHECKING

from esnode.agent.api.access.requests import caller_name, set_subject
from esnode.agent.api.request_body import BadRequest, json_body, required_string
from esnode.agent.api.responses import error_response, json_response
from esnode.agent.api.web import App, Request, Response
from esnode.base.inputs.errors import BadDocument
from esnode.control.policy.dependencies import PolicyRefused
from esnode.control.policy.service import PolicyService
from esnode.model.routes.control import APPLY_POLICY

if TYPE_CHECKING:
    from esnode.model.documents.policies import PolicyChange


def add_policy_views(app: App, policies: PolicyService) -> None:
    """Add the public status routes."""
    app.explain(PolicyRefused, lambda error: error_response(str(error), 409, "refused"))

    @app.get("/v1/policy")
    async def policy_status(request: Request) -> Response:
        from esnode.control.policy.status import status_document

        return json_response(status_document(await policies.engine()))

    @app.get("/v1/efficiency")
    async def efficiency(request: Request) -> Response:
        engine = await policies.engine()
        snapshot, workloads, _ = engine.survey()
        return json_response(engine.efficiency.document(snapshot, workloads))


def add_policy_controls(app: App, policies: PolicyService) -> None:
    """Add the routes of the control socket."""

    @app.get("/v1/policy/history")
    async def policy_history(request: Request) -> Response:
        from esnode.control.policy.status import history_document

        engine = await policies.engine()
        await engine.refresh()
        return json_response(history_document(engine))

    @app.get("/v1/policy/cluster")
    async def policy_drift(request: Request) -> Response:
        from esnode.control.policy.drift import drift_document

        return json_response(await drift_document(await policies.engine()))

    @app.post("/v1/control/policy/plan")
    async def plan_profile(request: Request) -> Response:
        from esnode.control.policy.cluster_plan import node_plans
        from esnode.control.policy.parser import parse_profile
        from esnode.control.policy.plan import plan_document
        from esnode.control.policy.store import Source

        body = await json_body(request)
        engine = await policies.engine()
        try:
            profile = parse_profile(required_string(body, "text"))
        except BadDocument as error:
            raise BadRequest(f"profile: {error}") from None
        await engine.refresh()
        source = Source.CLUSTER if body.get("cluster") else Source.LOCAL
        plan = plan_document(engine, profile, source)
        if source is Source.CLUSTER:
            peers = engine.cluster_peers()
            plan = await node_plans(peers, required_string(body, "text"), plan)
        return json_response(plan)

    @app.post("/v1/control/policy/apply")
    async def apply_profile(request: Request) -> Response:
        return await _change(request, policies, is_deletion=False)

    @app.post("/v1/control/policy/delete")
    async def delete_profile(request: Request) -> Response:
        return await _change(request, policies, is_deletion=True)


async def _change(request: Request, policies: PolicyService, *, is_deletion: bool) -> Response:
    from esnode.control.policy.status import describe_revision

    body = await json_body(request)
    engine = await policies.engine()
    user = await caller_name(request)
    try:
        if is_deletion:
            revision = await engine.store.delete(required_string(body, "name"), user)
        else:
            revision = await engine.store.apply(required_string(body, "text"), user)
    except BadDocument as error:
        raise BadRequest(f"profile: {error}") from None
    set_subject(request, revision.name, revision.name)
    await engine.evaluate_now()
    change: PolicyChange = {"schema": APPLY_POLICY.schema, **describe_revision(revision)}
    return json_response(change)
