"""Decode the sub-codes of NVLink 5 errors (Xids 144 to 150).

Lines have the form "UNIT Fatal XC0 i0 Link 08 (0xINTERRUPT 0xSTATUS ...)". STATUS is a bit mask of
the unit's errors. For the network port (149), UNIT names the event and INTERRUPT bits 20 to 25 give
the link-down cause. Source: NVIDIA's Xid catalogue, sheet "XID 144-150 Decode"
(https://docs.nvidia.com/deploy/xid-errors/analyzing-xid-catalog.html).
"""

import re

from cluster.base.structs import dataclass, replace
from esnode.telemetry.events.remedies import EventExplanation, Remedy, Severity
from esnode.telemetry.events.xids import explain_xid

CODES = range(144, 151)

_LINE = re.compile(
    r"\b([A-Z][A-Z0-9_]{2,30}) +(Fatal|Nonfatal|Non-fatal)\b"
    r"(?:.{0,40}?\bLink +(-?\d{1,3}))?"
    r"(?:.{0,8}?\((0x[0-9a-fA-F]{1,8})(?: +(0x[0-9a-fA-F]{1,8}))?)?"
)

_RESET_BITS = {
    "SAW_MVB": 0x12,
    "RLW_REMAP": 0xC0,
    "RLW_RSPCOL": 0x2,
    "RLW_SRC_TRACK": 0x31,
    "RLW_TAGSTATE": 0x120002,
    "TLW_CTRL": 0x4,
    "TLW_RX": 0x4,
    "TLW_TX": 0x4,
}
"""Errors of a unit after which the GPU has to be reset."""

_FOLLOW_BITS = {"RLW_REMAP": 0x3F, "RLW_SRC_TRACK": 0xC}
"""Errors that terminate the application; an Xid 154 reports any further recovery action."""

_MANAGEMENT_RESETS = frozenset({1, 4, 5, 7})
"""Statuses of the port's own firmware that need a reset."""

_CAUSES = {
    0: "no cause given",
    2: "bad signal",
    4: "bad signal",
    10: "bad signal: too many retransmissions",
    15: "taken down by software",
    16: "taken down by software, or bad signal",
    17: "taken down by software",
    18: "taken down by software, or bad signal",
    21: "caused by the link peer",
    22: "taken down by software",
    **dict.fromkeys(range(32, 38), "caused by the link peer"),
    38: "taken down by software",
    40: "taken down by the host",
    42: "bad signal or cable",
    43: "bad signal or cable",
}
"""Why a link went down, by sub-code."""

_ORDERLY_CAUSES = frozenset({38, 40})


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkReport:
    """The parsed fields of an NVLink 5 Xid message."""

    unit: str
    is_fatal: bool
    link: int | None
    """``None`` if the error is not specific to a link."""
    sub_code: int | None
    status: int | None


def read_link_report(text: str) -> LinkReport | None:
    """Parse the text after the Xid number; ``None`` if the format is not recognized."""
    match = _LINE.search(text)
    if match is None:
        return None
    unit, fatality, link, interrupt, status = match.groups()
    return LinkReport(
        unit=unit,
        is_fatal=fatality == "Fatal",
        link=None if link is None or int(link) < 0 else int(link),
        sub_code=None if interrupt is None else int(interrupt, 16) >> 20 & 0x3F,
        status=None if status is None else int(status, 16),
    )


def explain_link(code: int, text: str) -> EventExplanation:
    """Classify an NVLink 5 Xid by sub-code, falling back to the Xid's general meaning."""
    general = explain_xid(code)
    report = read_link_report(text)
    if report is None:
        return general
    remedy = _remedy(report)
    severity = Severity.DEGRADED if report.is_fatal else Severity.INFO
    if remedy is Remedy.RESET_GPU:
        severity = Severity.FATAL
    elif remedy is Remedy.FOLLOW_RECOVERY_ACTION:
        severity = Severity.APPLICATION
    where = "" if report.link is None else f", link {report.link}"
    cause = _CAUSES.get(report.sub_code or 0, f"cause {report.sub_code}")
    reason = f" ({cause})" if _is_link_down(report.unit) else ""
    return replace(
        general,
        name=f"{general.name}, {report.unit}{where}{reason}",
        severity=severity,
        remedy=remedy,
    )


def _remedy(report: LinkReport) -> Remedy:
    """Return the remedy for a link error, by its reporting unit and then by its status bits."""
    unit = report.unit
    status = report.status or 0
    if _is_link_down(unit):
        is_orderly = report.sub_code in _ORDERLY_CAUSES
        return Remedy.NOTHING if is_orderly else Remedy.RESET_GPU
    if unit in ("NETIR", "NETIR_INT", "MSE_WATCHDOG"):
        return Remedy.RESET_GPU
    if unit == "NETIR_MFDE_EVENT":
        return Remedy.RESET_GPU if status in _MANAGEMENT_RESETS else Remedy.NOTHING
    if unit == "NETIR_BER_EVENT":
        return Remedy.CHECK_CABLES
    base_unit = re.sub(r"_PIPE\d$", "", unit)
    if status & _RESET_BITS.get(base_unit, 0):
        return Remedy.RESET_GPU
    if status & _FOLLOW_BITS.get(base_unit, 0):
        return Remedy.FOLLOW_RECOVERY_ACTION

    # For a fatal error of a unit without known bits, defer to the driver's recovery action.
    is_known = base_unit in _RESET_BITS or not report.is_fatal
    return Remedy.NOTHING if is_known else Remedy.FOLLOW_RECOVERY_ACTION


def _is_link_down(unit: str) -> bool:
    return unit in ("NETIR_LINK_EVT", "NETIR_LINK_DOWN")
