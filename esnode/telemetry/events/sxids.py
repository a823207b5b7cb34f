"""Catalog of NVSwitch SXid errors, grouped by remedy.

A code combines unit and error: 12028 is error 28 of the egress unit. Source: NVIDIA's Fabric
Manager user guide, "NVSwitch SXid errors"
(https://docs.nvidia.com/datacenter/tesla/fabric-manager-user-guide), and
github.com/NVIDIA/NVSentinel, sxiderrorsmapping.csv.
"""

from collections.abc import Iterator

from esnode.telemetry.events.remedies import EventExplanation, Remedy, Severity

_PARTS = {
    10: "host interface",
    11: "port ingress",
    12: "port egress",
    13: "port forwarding state",
    14: "port transaction state",
    15: "port routing",
    16: "port internals",
    17: "link controller",
    18: "link interface",
    19: "link transaction layer",
    20: "link data layer",
    21: "crossbar",
    22: "link microcontroller",
    23: "crossbar",
    24: "port source tracking",
    25: "link state",
    26: "switch microcontroller",
    27: "cable module",
    28: "optical module",
    29: "port multicast",
    30: "port reduction",
}

_BY_REMEDY: dict[Remedy, str] = {
    Remedy.RESET_FABRIC: "10003 10006-10008 12020 12028 12032 14017 19084 22003 22011 23001-23008 "
    "23010-23016 26001-26007",
    Remedy.RESET_GPU: "14001 14002 14014 14018 20034 24007-24010",
    Remedy.CHECK_COOLING: "10004 28001 28003 28005",
    Remedy.CHECK_FABRIC_MANAGER: "11004",
    Remedy.CHECK_CABLES: "18001-18010 18012-18015 18017-18020 19001-19003 19007 19008 19010-19012 "
    "19018-19021 20004 20005 20009 20010 20012 25008-25010 27001-27007",
    Remedy.FIELD_DIAGNOSTICS: "19036 19037 19080 19083 20006 20007 20036-20038",
    Remedy.CONTACT_MAKER: "12004 12005 12007 12008 13001-13008 14011-14013 16002 16003 18011 18016 "
    "19027-19032 19074-19076 19079 20011 20016-20033 21001-21010 28006",
    Remedy.RESTART_PROGRAM: "11001 11007 11009 11013 11017-11020 11028-11030 12001 12002 12022 "
    "12024-12027 12030 12031 12035 12037 12039 12041 12043 12045 12047 12048 14004 14006 14008 "
    "14010 14016 15001 15005 15006 15009 15010 15012 15013 15015 15017 15019 17002 17003 17006 "
    "17007 19004-19006 19013-19017 19046-19048 19053 19054 19056 19058 19060 19061 19063 19064 "
    "19066 19067 19069 19070 22012 23009 23017 24004-24006 29002 29004 30002 30004",
}
"""Other codes of known units need no action."""

_SEVERITIES = {
    Remedy.RESET_FABRIC: Severity.FATAL,
    Remedy.RESET_GPU: Severity.FATAL,
    Remedy.RESTART_PROGRAM: Severity.APPLICATION,
    Remedy.NOTHING: Severity.INFO,
}


def _numbers(text: str) -> Iterator[int]:
    for word in text.split():
        first, _, last = word.partition("-")
        yield from range(int(first), int(last or first) + 1)


SXIDS = {code: remedy for remedy, text in _BY_REMEDY.items() for code in _numbers(text)}
"""Remedy by code, for SXids that need action."""


def explain_sxid(code: int) -> EventExplanation:
    """Look up an SXid; codes of unknown units get severity `UNKNOWN`."""
    part = _PARTS.get(code // 1000)
    if part is None:
        return EventExplanation(
            code=code,
            name="not in the public catalogue",
            severity=Severity.UNKNOWN,
            remedy=Remedy.CONTACT_MAKER,
        )
    remedy = SXIDS.get(code, Remedy.NOTHING)
    is_for_jobs = remedy is Remedy.RESTART_PROGRAM
    return EventExplanation(
        code=code,
        name=f"NVSwitch error: {part}",
        severity=_SEVERITIES.get(remedy, Severity.DEGRADED),
        remedy=remedy,
        if_again=Remedy.RESET_FABRIC if is_for_jobs else None,
        meaning="Programs that used the link may have failed." if is_for_jobs else "",
    )
