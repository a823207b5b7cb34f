"""What the agent asks of a running supervisor, through files in the job's directory.

The supervisor looks for them whenever it reads the fence, so it needs no socket.
"""

import json
import os

from esnode.jobs.supervisor.launch_file import Launch

TIME_LIMIT_FILE = "time-limit.json"
STOP_NOTE_FILE = "stop-note.json"
"""A line for the job's log, about a checkpoint request that only the agent knows of."""
SESSIONS_FOLDER = "sessions"
"""Has a folder for each `job exec`. Until the supervisor takes one, its name ends in a suffix."""
WITH_TERMINAL = ".terminal"
WITH_PIPES = ".pipes"
SESSIONS_MAX = 32


def stop_after_seconds(launch: Launch) -> float | None:
    """Return how long after its start the supervisor stops the job; None for never."""
    try:
        with open(TIME_LIMIT_FILE, encoding="ascii") as file:
            changed = json.load(file)
        if changed["run"] == [launch["epoch"], launch["attempt"]]:
            seconds = changed["after_seconds"]
            launch["stop"]["after_seconds"] = None if seconds is None else float(seconds)
    except OSError, ValueError, KeyError, TypeError:
        pass  # the last known limit stays
    seconds = launch["stop"].get("after_seconds")
    return None if seconds is None else float(seconds)


def take_stop_note(launch: Launch) -> str:
    """Return the agent's line for this attempt's log; empty if there is none."""
    try:
        with open(STOP_NOTE_FILE, encoding="utf-8") as file:
            note = json.load(file)
        os.unlink(STOP_NOTE_FILE)
        return str(note["text"]) if note["run"] == [launch["epoch"], launch["attempt"]] else ""
    except OSError, ValueError, KeyError, TypeError:
        return ""


def take_session() -> tuple[str, bool] | None:
    """Return a requested session's folder, and whether it needs a terminal. Raises `OSError`."""
    for name in os.listdir(SESSIONS_FOLDER):
        folder, suffix = os.path.splitext(os.path.join(SESSIONS_FOLDER, name))
        if suffix:
            os.rename(folder + suffix, folder)
            return folder, suffix == WITH_TERMINAL
    return None
