"""Turns a calibration's result into settings: for this node, and for all nodes of its kind."""

import json
from collections.abc import Iterator, Mapping

from esnode.model.documents.calibration import CalibrationResult
from esnode.model.speed_curves import Points

Settings = dict[str, str | int]


def settings_of(
    result: CalibrationResult, reserve_watts: int, curve: Points = (), settle_seconds: float = 0.0
) -> Settings:
    """Return what is safe to store. A run that may understate a present value can only raise it.

    `reserve_watts` and `settle_seconds` are the node's present values. The *reserve*, stored as
    `power_rest_watts`, is the power set aside for everything but the GPUs. Nothing is stored unless
    every GPU obeyed its limits.
    """
    settings: Settings = {}
    if any(gpu["verdict"] != "obeyed" for gpu in result["gpus"]):
        return settings
    settle = result["recommended"]["settle_seconds"]
    rest_watts = result["recommended"]["rest_watts"]
    if settle is not None:
        if result.get("is_capped"):  # its steps were smaller than later ones will be
            settle = max(settle, settle_seconds)
        settings["power_settle"] = f"{settle}s"
    may_lower = result.get("has_levelled_off") and not result.get("is_rest_understated")
    is_upper_bound = result.get("is_upper_bound")  # storing it would slow the GPUs needlessly
    if rest_watts is not None and not is_upper_bound and (rest_watts > reserve_watts or may_lower):
        settings["power_rest_watts"] = rest_watts
    if curve:
        settings["power_speed_curve"] = ",".join(f"{x:g}:{y:g}" for x, y in curve)
    return settings


def snippets(settings: Settings, floor_watts: int | None) -> dict[str, str]:
    """Return the text for each kind of file."""
    if not settings:
        return {}
    toml = [f"{key} = {json.dumps(value)}" for key, value in settings.items()]
    yaml = [f"{key}: {json.dumps(value)}" for key, value in settings.items()]
    texts = {
        "toml": "\n".join(toml),
        "ansible": "\n  ".join(("esnode_config:", *yaml)),
        "helm": "\n    ".join(("config:\n  extra: |", *toml)),
    }
    if floor_watts and "power_rest_watts" in settings:
        texts["site"] = f'floor = "{floor_watts} W"'
    return texts


HEADINGS = {
    "toml": "esnode.toml, above any table",
    "ansible": "Ansible: the group_vars of this kind of node",
    "helm": "Helm: values.yaml",
    "site": "Site file: the table of each rack of such nodes. Apply a higher floor\n"
    "# before the agents restart, and a lower one afterwards",
}


def snippet_lines(texts: Mapping[str, str]) -> Iterator[str]:
    """Yield each snippet below a comment that says where it goes."""
    for kind, text in texts.items():
        yield f"\n# {HEADINGS[kind]}\n{text}"
