"""Tells systemd when the agent answers requests, as a unit with `Type=notify` requires."""

import os
import socket

import structlog

log = structlog.get_logger("esnode")

NOTIFY_VARIABLE = "NOTIFY_SOCKET"
_SEND_SECONDS = 5.0


class SystemdReadiness:
    """A trio task status that reports the start to systemd. Without systemd, it does nothing."""

    def __init__(self) -> None:
        # Child processes such as podman and systemctl would use the socket if they inherited it.
        self._address = os.environ.pop(NOTIFY_VARIABLE, "")

    def started(self, value: None = None) -> None:
        """Send the notification. A failure is logged, and does not stop the agent."""
        if not self._address:
            return
        is_abstract = self._address.startswith("@")
        address = "\0" + self._address[1:] if is_abstract else self._address
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.settimeout(_SEND_SECONDS)
                sender.sendto(b"READY=1", address)
        except OSError as error:
            log.warning("systemd_notify_failed", socket=self._address, detail=str(error))
