"""Routes of efficiency profiles, which are sets of rules that save energy on a node.

The handlers import their modules on first use, so that an agent without profiles never loads them.
"""

from esnode.agent.api.access.requests import caller_name, set_subject
from esnode.agent.api.request_body import BadRequest, json_body, required_string
from esnode.agent.api.web import App, Request, error_response
from esnode.base.inputs.errors import BadDocument
from esnode.control.policy.dependencies import PolicyRefused
from esnode.control.policy.service import PolicyService
from esnode.model.documents.policies import (
    EfficiencyStatus,
    PolicyChange,
    PolicyDrift,
    PolicyHistory,
    PolicyPlan,
    PolicyStatus,
)
from esnode.model.routes.control import (
    APPLY_POLICY,
    CLUSTER_POLICIES,
    DELETE_POLICY,
    EFFICIENCY,
    PLAN_POLICY,
    POLICY_HISTORY,
    POLICY_STATUS,
)


def add_policy_views(app: App, policies: PolicyService) -> None:
    """Add the public status routes."""
    app.explain(PolicyRefused, lambda error: error_response(str(error), 409, "refused"))

    @app.serve(POLICY_STATUS)
    async def policy_status(request: Request) -> PolicyStatus:
        from esnode.control.policy.status import status_document

        return status_document(await policies.engine())

    @app.serve(EFFICIENCY)
    async def efficiency(request: Request) -> EfficiencyStatus:
        engine = await policies.engine()
        snapshot, workloads, _ = engine.survey()
        return engine.efficiency.document(snapshot, workloads)


def add_policy_controls(app: App, policies: PolicyService) -> None:
    """Add the routes of the control socket."""

    @app.serve(POLICY_HISTORY)
    async def policy_history(request: Request) -> PolicyHistory:
        from esnode.control.policy.status import history_document

        engine = await policies.engine()
        await engine.refresh()
        return history_document(engine)

    @app.serve(CLUSTER_POLICIES)
    async def policy_drift(request: Request) -> PolicyDrift:
        from esnode.control.policy.drift import drift_document

        return await drift_document(await policies.engine())

    @app.serve(PLAN_POLICY)
    async def plan_profile(request: Request) -> PolicyPlan:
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
        return plan

    @app.serve(APPLY_POLICY)
    async def apply_profile(request: Request) -> PolicyChange:
        return await _change(request, policies, is_deletion=False)

    @app.serve(DELETE_POLICY)
    async def delete_profile(request: Request) -> PolicyChange:
        return await _change(request, policies, is_deletion=True)


async def _change(request: Request, policies: PolicyService, *, is_deletion: bool) -> PolicyChange:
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
    return {"schema": APPLY_POLICY.schema, **describe_revision(revision)}
