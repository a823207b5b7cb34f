"""Routes that show, pause, resume and undo the automatic controllers."""

from typing import cast

from esnode.agent.api.access.requests import caller_name, set_subject
from esnode.agent.api.request_body import BadRequest, json_body, optional_string
from esnode.agent.api.web import App, Request, Response, error_response
from esnode.control.executor import ActionExecutor
from esnode.control.status import describe_control
from esnode.model.documents.control import ControlStatus
from esnode.model.routes.control import CONTROL_STATUS, PAUSE_CONTROL, RESUME_CONTROL, UNDO_CONTROL


def add_guardrail_views(app: App, executor: ActionExecutor) -> None:
    """Add the public controller status route."""

    @app.serve(CONTROL_STATUS)
    async def rules(request: Request) -> ControlStatus:
        return _document(executor)


def add_guardrail_controls(app: App, executor: ActionExecutor) -> None:
    """Add the pause, resume and undo routes."""

    @app.serve(PAUSE_CONTROL)
    async def pause(request: Request) -> ControlStatus | Response:
        body = await json_body(request)
        feature = _feature_of(executor, body)
        reason = optional_string(body, "reason") or ""
        by = await caller_name(request)
        set_subject(request, feature or "all controllers")
        return _respond(executor, await executor.pause(feature, reason=reason, by=by))

    @app.serve(RESUME_CONTROL)
    async def resume(request: Request) -> ControlStatus | Response:
        feature = _feature_of(executor, await json_body(request))
        set_subject(request, feature or "all controllers")
        return _respond(executor, await executor.resume(feature, by=await caller_name(request)))

    @app.serve(UNDO_CONTROL)
    async def undo(request: Request) -> ControlStatus | Response:
        lease = optional_string(await json_body(request), "lease")
        if lease is not None and lease not in {lease.id for lease in executor.leases.all}:
            raise BadRequest(f"lease: {lease[:40]!r} is not an active lease")
        set_subject(request, lease or "all leases")
        unreverted = await executor.undo(lease, by=await caller_name(request))
        error = "; ".join(f"not reverted yet: {lease.description}" for lease in unreverted)
        return _respond(executor, error)


def _document(executor: ActionExecutor) -> ControlStatus:
    document = describe_control(
        executor.guardrails, executor.leases.all, error=executor.error, now=executor.now
    )
    # Controllers register these by name, so only the tests can check them against the type.
    sections = {name: describe() for name, describe in executor.status_sections.items()}
    return cast("ControlStatus", {**document, **sections})


def _respond(executor: ActionExecutor, error: str) -> ControlStatus | Response:
    if error:
        return error_response(error, 500, "not-kept")
    return _document(executor)


def _feature_of(executor: ActionExecutor, body: dict[str, object]) -> str:
    """Return the controller that a request names; empty means all."""
    feature = optional_string(body, "feature") or ""
    if feature and feature not in executor.guardrails.features:
        choices = ", ".join(executor.guardrails.features)
        raise BadRequest(f"feature: unknown controller {feature[:40]!r}; choose from {choices}")
    return feature
