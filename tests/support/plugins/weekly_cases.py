"""Marks as `weekly` the slow cases that `weekly_cases.toml` lists. The release check omits them."""

import tomllib
from pathlib import Path

import pytest

LIST = Path(__file__).with_suffix(".toml")


def is_listed(entry, case):
    """Whether a function's entry in the list covers its case with this ID."""
    match entry:
        case "all":
            return True
        case {"only": cases}:
            return case in cases
        case {"except": cases}:
            return case not in cases
    raise pytest.UsageError(
        f'{LIST.name}: {entry!r} is invalid. Use "all", {{only = [...]}} or {{except = [...]}}.'
    )


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    listed = tomllib.loads(LIST.read_text())
    for item in items:
        entry = listed.get(item.nodeid.partition("::")[0], {}).get(item.originalname)
        if entry is None or not item.get_closest_marker("slow"):
            continue
        case = item.callspec.id if hasattr(item, "callspec") else ""
        if is_listed(entry, case) and not item.get_closest_marker("has_failed"):
            item.add_marker(pytest.mark.weekly)
