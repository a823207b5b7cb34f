"""Asks the kernel which processes listen on a server's port."""

from urllib.parse import urlsplit


def port_of(url: str) -> int:
    """Return the TCP port of an HTTP or HTTPS URL."""
    parts = urlsplit(url)
    return parts.port or (443 if parts.scheme == "https" else 80)


def listening_pids(url: str) -> list[int]:
    """Return the visible processes of this node that listen on the URL's port. This blocks."""
    import psutil  # imported late: it takes 1 MiB

    port = port_of(url)
    try:
        return [
            connection.pid
            for connection in psutil.net_connections("tcp")
            if connection.status == psutil.CONN_LISTEN
            and connection.laddr
            and connection.laddr.port == port
            and connection.pid
        ]
    except psutil.Error, OSError:
        return []
