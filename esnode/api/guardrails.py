"""Routes that show, pause, resume and undo the automatic controllers."""

from esnode.api.control_socket import Caller
from esnode.api.request_body import BadOrder, optional_of, order_of
from esnode.api.responses import answer, problem
from esnode.api.web import App, Request, Response
from esnode.control.executor import Acting
from esnode.control.status import describe_control
from esnode.runtime.user_directory import name_of

PATH = "/v1/control/rules"


def add_rules_view(app: App, acting: Acting) -> None:
    """Add the public controller status route."""

    @app.get(PATH)
    async def rules(request: Request) -> Response:
        return answer(_document(acting))


def add_rules_orders(app: App, acting: Acting) -> None:
    """Add the pause, resume and undo routes."""

    @app.post(f"{PATH}/pause")
    async def pause(request: Request) -> Response:
        order = await order_of(request)
        feature = _feature_of(acting, order)
        reason = optional_of(order, "reason") or ""
        by = await _caller(request)
        return _answer(acting, await acting.pause(feature, reason=reason, by=by))

    @app.post(f"{PATH}/resume")
    async def resume(request: Request) -> Response:
        feature = _feature_of(acting, await order_of(request))
        return _answer(acting, await acting.resume(feature, by=await _caller(request)))

    @app.post(f"{PATH}/undo")
    async def undo(request: Request) -> Response:
        lease = optional_of(await order_of(request), "lease")
        if lease is not None and lease not in {one.id for one in acting.leases.all}:
            raise BadOrder(f"lease: {lease[:40]!r} is not an active lease")
        held = await acting.undo(lease, by=await _caller(request))
        trouble = "; ".join(f"not reverted yet: {one.line}" for one in held)
        return _answer(acting, trouble)


def _document(acting: Acting) -> dict[str, object]:
    document = describe_control(
        acting.rules, acting.leases.all, trouble=acting.trouble, now=acting.now
    )
    return {**document, **{name: describe() for name, describe in acting.more.items()}}


def _answer(acting: Acting, trouble: str) -> Response:
    if trouble:
        return problem(trouble, 500, "not-kept")
    return answer(_document(acting))


def _feature_of(acting: Acting, order: dict[str, object]) -> str:
    """Return the controller that a request names; empty means all."""
    feature = optional_of(order, "feature") or ""
    if feature and feature not in acting.rules.features:
        known = ", ".join(acting.rules.features)
        raise BadOrder(f"feature: unknown controller {feature[:40]!r}; choose from {known}")
    return feature


async def _caller(request: Request) -> str:
    caller: object = request.scope.get("state", {}).get("caller")
    return await name_of(caller.uid) if isinstance(caller, Caller) else "somebody"
