"""Control routes of `esnode power calibrate`.

A calibration steps the GPUs through several power limits to measure the node's real draw, and from
it the *reserve*: the power to set aside for everything but the capped devices. The command starts a
run, and must then keep renewing it. The response to each renewal reports the progress.
"""

from typing import Annotated

import msgspec

from esnode.agent.api.access.requests import caller_name, set_unchanged
from esnode.agent.api.request_body import BadRequest, json_body, required_string
from esnode.agent.api.web import App, Request, error_response
from esnode.base.decoding import convert, parse_object
from esnode.control.calibration import Calibrator, Run
from esnode.model.documents.calibration import CalibrationPlan, CalibrationRun
from esnode.model.routes.power import CALIBRATION_PLAN, RENEW_CALIBRATION, START_CALIBRATION
from esnode.power.calibration import CalibrationError


class _StartRequest(msgspec.Struct, forbid_unknown_fields=True):
    hold_seconds: Annotated[float, msgspec.Meta(ge=2, le=600)]
    margin_ratio: Annotated[float, msgspec.Meta(ge=0, le=1)]
    self_test: bool = False


class _LoadReport(msgspec.Struct):
    load_mode: Annotated[str, msgspec.Meta(max_length=20)] = ""
    step_seconds: list[Annotated[float, msgspec.Meta(gt=0, le=1e6)]] = []


def add_calibration_controls(app: App, calibrator: Calibrator) -> None:
    """Add the calibration routes."""
    app.explain(
        CalibrationError, lambda error: error_response(f"cannot calibrate: {error}", 409, "busy")
    )

    def describe(run: Run, *, has_readings: bool = False) -> CalibrationRun:
        test = run.self_test
        return {
            "schema": START_CALIBRATION.schema,
            "run": run.id,
            "progress": run.experiment.progress,
            "is_waiting_for_load": run.experiment.is_waiting_for_load,
            "is_restored": not calibrator.is_active,
            "restore_blocker": calibrator.restore_blocker,
            "error": run.error,
            "result": msgspec.to_builtins(run.result),
            "load_mode": test.mode if test else None,
            "readings": msgspec.to_builtins(test.readings) if test and has_readings else None,
        }

    @app.serve(CALIBRATION_PLAN)
    async def plan_calibration(request: Request) -> CalibrationPlan:
        from esnode.power.calibration.analysis import lowest_limits
        from esnode.power.calibration.experiment import STEPS

        await calibrator.wait_for_gpus()
        devices = calibrator.check().devices
        document: CalibrationPlan = {
            "schema": CALIBRATION_PLAN.schema,
            "gpus_count": len(lowest_limits(devices.parts())),
            "steps_count": STEPS,
            "cap_watts": devices.cap_watts,
            "highest_watts": devices.highest_watts,
            "settle_seconds": devices.settle_seconds,
            "reserve_watts": devices.chassis.rest_watts,
            "has_node_meter": calibrator.has_node_meter,
            "are_cpus_uncounted": not devices.is_rest_configured
            and devices.names == devices.gpu_names,
        }
        return document

    @app.serve(START_CALIBRATION)
    async def start_calibration(request: Request) -> CalibrationRun:
        user = await caller_name(request)
        body = convert(parse_object(await request.body(), BadRequest), _StartRequest, BadRequest)
        return describe(
            calibrator.start(
                user,
                hold_seconds=body.hold_seconds,
                margin_ratio=body.margin_ratio,
                is_self_test=body.self_test,
            )
        )

    @app.serve(RENEW_CALIBRATION)
    async def renew_calibration(request: Request) -> CalibrationRun:
        body = await json_body(request)
        cancels = body.get("cancel") is True
        load_report = convert(
            parse_object(await request.body(), BadRequest), _LoadReport, BadRequest
        )
        run = calibrator.renew(required_string(body, "run"), cancels=False)
        # The command renews every second, and repeats its cancellation until the limits are back.
        if cancels and run.result is None and not run.error:
            calibrator.renew(run.id, cancels=True)
        else:
            set_unchanged(request)
        if run.self_test:
            run.self_test.record_load(load_report.load_mode, load_report.step_seconds)
        return describe(run, has_readings=body.get("readings") is True)
