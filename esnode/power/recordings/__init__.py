"""Reads GPU power that other tools have recorded, for capacity planning without an agent."""


class RecordingError(Exception):
    """A recording cannot be read or used. The message says what to do."""


class SourceUnreachable(RecordingError):
    """The server did not answer."""


class SourceForbids(RecordingError):
    """The server rejected the credentials."""
