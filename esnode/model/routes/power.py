"""The routes about power budgets, temporary limits and calibration."""

from esnode.model.documents.calibration import CalibrationPlan, CalibrationRun
from esnode.model.documents.history import RackHistory
from esnode.model.documents.limits import LimitList
from esnode.model.documents.power import NodePowerStatus
from esnode.model.documents.rack_power import RackPowerStatus, RecordedLimit
from esnode.model.routes.route import NO_QUERY, Role, Route, public_read

_CALIBRATION = "calibration changes power limits"

NODE_POWER = public_read("/v1/power", "esnode.power/1", NodePowerStatus, peer_query=NO_QUERY)
LIMITS = public_read("/v1/power/limits", "esnode.power_limits/1", LimitList)
LIMIT_RECORD = public_read(
    "/v1/power/limits/{limit}",
    "esnode.power_limit/1",
    RecordedLimit,
    peer_query=r"(\?date=[\d-]{10})?",
)
RACK_POWER = public_read("/v1/racks/{rack}/power", "esnode.power_rack/1", RackPowerStatus)
RACK_HISTORY = public_read("/v1/racks/{rack}/history", "esnode.rack_history/1", RackHistory)
CALIBRATION_PLAN = Route(
    "GET /v1/control/calibration",
    "esnode.calibration_plan/1",
    CalibrationPlan,
    Role.ROOT,
    reason=_CALIBRATION,
)
START_CALIBRATION = Route(
    "POST /v1/control/calibration/start",
    "esnode.calibration_run/1",
    CalibrationRun,
    Role.ROOT,
    reason=_CALIBRATION,
    change="started a calibration",
    adds_event=True,
)
RENEW_CALIBRATION = Route(
    "POST /v1/control/calibration/renew",
    "esnode.calibration_run/1",
    CalibrationRun,
    Role.ROOT,
    reason=_CALIBRATION,
    change="cancelled a calibration",
    adds_event=True,
)
