"""Lets a job's URLs name the port that the agent chooses for each attempt.

A job file writes `$ESNODE_JOB_PORT` in the place of the port. The spec holds port 0 instead, so
that the URL stays valid.
"""

import re

PORT_VARIABLE = "ESNODE_JOB_PORT"
_HOST = r"^(\w+://[^/?#]*):"
_END = r"(?=[/?#]|$)"
_WITH_VARIABLE = re.compile(rf"{_HOST}\$(?:{PORT_VARIABLE}|\{{{PORT_VARIABLE}\}}){_END}")
_WITH_ZERO = re.compile(rf"{_HOST}0{_END}")


def stored_url(url: str) -> str:
    """Return a URL of a job file as the spec holds it."""
    return _WITH_VARIABLE.sub(r"\1:0", url)


def lacks_port(url: str | None) -> bool:
    """Whether a spec's URL stands for the port of the job's attempt."""
    return url is not None and _WITH_ZERO.match(url) is not None


def url_with_port(url: str, port: int) -> str:
    """Return a spec's URL for an attempt that has this port."""
    return _WITH_ZERO.sub(rf"\1:{port}", url)
