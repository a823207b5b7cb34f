"""Adds plainer names beside the older keys of `power status --json`."""

from typing import Any

_PLAINER = {
    "currencies": "domains",
    "currency": "domain",
    "cover_watts": "withheld_until_confirmed_watts",
    "bound_watts": "highest_possible_cap_watts",
    "is_given_up": "is_contested",
    "is_unanimous": "is_budget_uncontested",
    "closing": "decommissioning",
}


def with_plainer_names(value: Any) -> Any:
    """Return a copy of a power document in which each obscure key has a second name."""
    if isinstance(value, list):
        return [with_plainer_names(item) for item in value]
    if not isinstance(value, dict):
        return value
    copy = {key: with_plainer_names(item) for key, item in value.items()}
    copy |= {name: copy[key] for key, name in _PLAINER.items() if key in copy}
    if "share_watts" in copy:  # the SHARE column excludes the floor
        share = copy["share_watts"]
        floor = copy.get("floor_watts")
        copy["above_floor_watts"] = None if share is None or floor is None else share - floor
    return copy
