"""The power setter: the only path by which limits reach the hardware.

It can run in-process, or as a separate privileged process serving an unprivileged agent.
"""

from esnode.drivers.calls import DeviceCalls
from esnode.power.enforce.setter.journal import Journal
from esnode.power.enforce.setter.messages import (
    LimitsRead,
    LimitsSet,
    ListRanges,
    RangesListed,
    ReadLimits,
    Refused,
    Reply,
    Request,
    SetLimits,
)
from esnode.power.enforce.setter.remote import RemoteSetter, SetterUnavailable, serve_setter
from esnode.power.enforce.setter.setter import HardLimit, PowerSetter

__all__ = [
    "DeviceCalls",
    "HardLimit",
    "Journal",
    "LimitsRead",
    "LimitsSet",
    "ListRanges",
    "PowerSetter",
    "RangesListed",
    "ReadLimits",
    "Refused",
    "RemoteSetter",
    "Reply",
    "Request",
    "SetLimits",
    "SetterUnavailable",
    "serve_setter",
]
