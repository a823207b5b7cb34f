"""Recognizes environment variables that hold credentials."""

import re
from typing import Any

_SECRET_NAME = re.compile(r"(?i)TOKEN(?!IZER|S|_PATH)|SECRET|PASSW|CREDENTIAL|_KEY(_|$)|AUTH")
_URL_WITH_USER = re.compile(r"://[^/\s]*@|^[^/\s:]+:[^/\s]+@")


def is_secret(name: str, value: str) -> bool:
    """Whether a variable looks like a credential."""
    return bool(_SECRET_NAME.search(name) or _URL_WITH_USER.search(value))


def without_secrets(spec: dict[str, Any] | None) -> dict[str, Any] | None:
    """Return a spec document in which the values of secrets are hidden."""
    if not spec or "environment" not in spec:
        return spec
    variables = spec["environment"].items()
    shown = {name: "(hidden)" if is_secret(name, value) else value for name, value in variables}
    return spec | {"environment": shown}
