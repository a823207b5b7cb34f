"""Which kinds of conditions an operator can ignore, and why the others cannot be ignored.

Every kind is in either `DIAGNOSES` or `REFUSALS`.
"""

from enum import Enum, auto

from cluster.status.conditions import ConditionKind


class Parts(Enum):
    """What an entry can name after its kind."""

    NONE = auto()
    GPUS = auto()
    ANY = auto()
    """A device, a collector, a folder or a GPU."""


_K = ConditionKind

DIAGNOSES: dict[str, Parts] = {
    _K.GPU_FAULT: Parts.GPUS,
    _K.GPU_MISSING: Parts.GPUS,
    _K.DRIVER_MISMATCH: Parts.GPUS,
    _K.FABRIC_NOT_READY: Parts.GPUS,
    _K.POWER_BRAKE: Parts.GPUS,
    _K.OVERHEATING: Parts.GPUS,
    _K.THERMAL_SLOWDOWN: Parts.GPUS,
    _K.GPU_THROTTLE: Parts.GPUS,
    _K.GPU_ECC: Parts.GPUS,
    _K.HARDWARE_FAULT: Parts.ANY,
    _K.HARDWARE_DEGRADED: Parts.ANY,
    _K.HARDWARE_WEAR: Parts.ANY,
    _K.FAN_ABSENT: Parts.ANY,
    _K.DISK_BUSY: Parts.ANY,
    _K.DISK_LATENCY: Parts.ANY,
    _K.NETWORK_DROPS: Parts.ANY,
    _K.TCP_RETRANSMISSIONS: Parts.NONE,
    _K.SWAP: Parts.NONE,
    _K.RESOURCE_LOW: Parts.ANY,
    _K.FOLDER_HUNG: Parts.ANY,
    _K.FAILED_SOURCE: Parts.ANY,
    _K.STALLED_SOURCE: Parts.ANY,
    _K.REBOOT_LOOP: Parts.NONE,
    _K.USERS_REFUSED: Parts.NONE,
    _K.INVITE_EXPIRING: Parts.ANY,
    _K.ALERT_UNDELIVERED: Parts.ANY,
    _K.HTTP_UNAVAILABLE: Parts.NONE,
    _K.SERVICE_UNAVAILABLE: Parts.ANY,
    _K.SCHEDULER_UNAVAILABLE: Parts.NONE,
}
"""The kinds that can be ignored."""


def can_ignore(kind: str, subject: str) -> bool:
    """Whether a new entry in the configuration file would end the condition."""
    # The agent loads nothing from an invalid file, so it would not see that entry either.
    is_invalid_file = kind == _K.SERVICE_UNAVAILABLE and subject == "configuration"
    return kind in DIAGNOSES and not is_invalid_file


_POWER_GUARANTEE = (
    _K.POWER_GATE_CLOSED,
    _K.POWER_QUARANTINED,
    _K.POWER_BUDGET_EXCEEDED,
    _K.RACK_OVER_BUDGET,
    _K.POWER_CAP_IGNORED,
    _K.EMERGENCY_THROTTLE,
    _K.POWER_LIMIT_UNMET,
    _K.POWER_FALLBACK,
    _K.POWER_METER_UNUSABLE,
    _K.POWER_WITHHELD,
    _K.WIRING_MISMATCH,
)
_STATES = (
    _K.JOB_LIMIT_NOT_APPLIED,
    _K.FROZEN,
    _K.FREEZE_PENDING,
    _K.POWER_LIMIT,
    _K.OBSERVE,
    _K.RATE_LIMITED,
    _K.POWER_CAPPED,
    _K.POWER_SHORTAGE,
    _K.CONTROL_PAUSED,
    _K.SITE_LIMITED,
    _K.OVER_ENVELOPE,
    _K.AGENT_STOPPED,
    _K.DRAINING,
    _K.DRAINED,
    _K.GPU_DRAINING,
    _K.GPU_DRAINED,
    _K.MOVING,
    _K.SCHEDULER_BLOCKED,
    _K.CONDITION_IGNORED,
)

REFUSALS: dict[str, str] = {
    **dict.fromkeys(
        _POWER_GUARANTEE,
        "the guarantee that a rack stays within its power budget depends on it. "
        "`esnode power status` names the remedy",
    ),
    **dict.fromkeys(
        _STATES, "it reports a state, not a fault, and does not degrade the node. Remove the entry"
    ),
    _K.SUPPLY_FAULT: "the power guarantee depends on it, because a rack with a second feed lowers "
    "its budget while a supply has failed. Repair the supply, or disable its sensor in the BMC",
    _K.CLOCK_OFFSET: "the power guarantee depends on it, because temporary limits start and end "
    "by the clock. Correct the clock",
    _K.GPUS_RELEASED: "the power guarantee depends on it, because released GPUs cannot be capped. "
    "Run `esnode release --resume`",
    _K.CONTROLLER_FAILING: "the failing controller may be one that enforces a limit or cools a "
    "GPU. Report the error with `esnode diagnostics --bundle`",
    _K.CLUSTER_FAULT: "the guarantees for power and jobs depend on the node's identity and "
    "records. `esnode cluster status` names the remedy",
    _K.POLICY_FIRING: "one of your own policies raises it. Change or remove that policy",
    _K.GPU_TOO_HOT: "it follows from another condition. Ignore overheating or thermal_slowdown",
    _K.GPU_EXCLUDED: "it follows from another condition. Ignore that one, such as gpu_fault or "
    "overheating",
    _K.SCHEDULER_DRAINED: "it follows from another condition. Ignore that one, and the drain ends",
}
"""Why each other kind cannot be ignored, and what to do instead."""
