"""Writes records as an unprivileged user while its disk is kept full.

Run it in a private mount namespace.
"""

import contextlib
import ctypes  # noqa: F401  (the unprivileged user may be unable to read the library)
import itertools
import json
import os
import shutil
import signal
import sys
import time
from pathlib import Path

from cluster.base.durable import RecordLog
from cluster.base.files import replace_file
from cluster.base.reserve import reserve_of
from esnode.base.json_lines import append_lines
from esnode.base.state_dir import StateDirectory

NOBODY = 65534
WRITES = 200


def keep_full(folder: Path, resource: str) -> None:
    big = os.open(folder / "big", os.O_WRONLY | os.O_CREAT)
    for count in itertools.count():
        with contextlib.suppress(OSError):
            if resource == "disk":
                os.write(big, bytes(1024))
            else:
                os.close(os.open(folder / str(count), os.O_WRONLY | os.O_CREAT))


def is_full() -> bool:
    disk = os.statvfs(".")
    return not disk.f_favail or disk.f_bavail * disk.f_frsize < 8192


def main(resource: str) -> None:
    state = Path("state")
    work = Path("work")
    work.mkdir()
    StateDirectory(state)
    reserve = reserve_of(state)
    assert reserve is not None
    log = RecordLog(state / "ledger.log", "test", "")
    log.load(may_lose_records=False)
    log.append([b"first"])
    append_lines(state / "audit", b"first\n", fsync=True)
    replace_file(state / "heads", b"first")
    reserve.refill()
    result = {"spares": len(os.listdir(state / "reserve"))}

    filler = os.fork()
    if not filler:
        keep_full(work, resource)
    try:
        while not is_full():
            time.sleep(0.01)
        for number in range(WRITES):
            log.append([b"x" * 200])
            append_lines(state / "audit", b"x" * 200 + b"\n", fsync=True)
            replace_file(state / "heads", b"%d" % number * (WRITES - number))
        result["spares_when_full"] = len(os.listdir(state / "reserve"))
    finally:
        os.kill(filler, signal.SIGKILL)
        os.waitpid(filler, 0)

    shutil.rmtree(work)
    reserve.refill()
    result["spares_after_refill"] = len(os.listdir(state / "reserve"))
    result["is_intact"] = (
        len(log.load(may_lose_records=False).records) == WRITES + 1
        and (state / "audit").read_bytes().count(b"\n") == WRITES + 1
        and (state / "heads").read_bytes() == b"%d" % (WRITES - 1)
    )
    print(json.dumps(result))


if __name__ == "__main__":
    os.chdir(sys.argv[1])
    os.setgid(NOBODY)
    os.setuid(NOBODY)
    main(sys.argv[2])
