"""Errors that `driver` can import without loading `pynvml`."""


class DeviceGone(Exception):
    """The device or session is invalid. Internal to this package."""

    def __init__(self, line: str, *, is_session_void: bool) -> None:
        super().__init__(line)
        self.line = line
        self.is_session_void = is_session_void
