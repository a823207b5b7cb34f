"""The `socket` setting, with which client commands select an agent. Agents ignore it."""

import re
from typing import NamedTuple
from urllib.parse import unquote

from esnode.base.inputs.errors import BadValue

_SSH_URL = re.compile(
    r"ssh://(?:(?P<user>[^/]*)@)?(?P<host>\[[^\]/]*\]|[^:/]*)(?::(?P<port>[^/]*))?(?P<path>/.*)?",
    re.DOTALL,
)
# ssh substitutes both into ProxyCommand and `Match exec`, which a shell runs.
_USER = re.compile(r"\w[\w.@+-]*", re.ASCII)
_HOST = re.compile(r"\w[\w.+-]*|\[[0-9A-Fa-f:.]+(%\w[\w.-]*)?\]", re.ASCII)
_FORM = "write ssh://[USER@]HOST[:PORT][/SOCKET]"


class SshTarget(NamedTuple):
    """The parts of an `ssh://` URL. The SSH configuration supplies those that are None."""

    host: str
    user: str | None = None
    port: int | None = None
    socket_path: str | None = None


def is_remote_socket(socket: str | None) -> bool:
    """Whether the value is a URL, and not the path of a socket on this machine."""
    return socket is not None and re.match(r"[A-Za-z][\w+.-]*://", socket) is not None


def check_socket_url(url: str) -> None:
    """Raise `BadValue` unless the URL is a valid `ssh://` or `kubernetes://` URL."""
    scheme, _, rest = url.partition("://")
    if scheme == "ssh":
        parse_ssh_url(url)
    elif scheme != "kubernetes":
        raise BadValue(
            "must be a path, ssh://[USER@]HOST[:PORT][/SOCKET] or kubernetes://NAMESPACE[/NODE]; "
            "for an HTTP address, use --agent"
        )
    elif not rest.partition("/")[0]:
        raise BadValue("needs a namespace, e.g. kubernetes://esnode")


def parse_ssh_url(url: str) -> SshTarget:
    """Parse `ssh://[USER@]HOST[:PORT][/SOCKET]`. Errors never repeat a password.

    Raises:
        BadValue: a part is invalid, or could be taken for an option or for shell syntax.
    """
    match = _SSH_URL.fullmatch(url)
    if match is None:
        raise BadValue(f"is not an SSH URL; {_FORM}")
    user, host, port, path = match.group("user", "host", "port", "path")
    if user is not None and ":" in user:
        raise BadValue("must not contain a password; remove it, and ssh will ask for it")
    if user is not None and not _USER.fullmatch(user):
        raise BadValue(
            "has an invalid user name: use letters, digits and `_.@+-`, starting with a letter or "
            "digit, or set User in ~/.ssh/config"
        )
    if not _HOST.fullmatch(host):
        raise BadValue(
            "has an invalid host: use a host name, an SSH alias or an IP address (IPv6 in "
            f"brackets); {_FORM}"
        )
    if port is not None and not (re.fullmatch("[0-9]{1,5}", port) and 0 < int(port) < 65536):
        raise BadValue(f"has an invalid port: use 1 to 65535; {_FORM}")
    path = None if path in (None, "/") else unquote(path)
    if path is not None and not path.isprintable():
        raise BadValue(f"has a control character in its socket path; {_FORM}")
    port_number = None if port is None else int(port)
    return SshTarget(host.strip("[]"), user, port_number, path)
