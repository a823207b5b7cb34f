"""Runs `esnode` without the names that Python lacks on macOS.

trio and psutil keep their Linux back ends. `--import-all` only imports every module.
"""

import errno
import fcntl
import importlib
import os
import re
import resource
import signal
import socket
import sys
import time
from pathlib import Path

import psutil  # noqa: F401
import trio  # noqa: F401

LINUX_ONLY = {
    os: "fdatasync|pipe2|pidfd_.*|memfd_.*|MFD_.*|eventfd.*|sched_[gs]et.*|posix_fa.*|POSIX_FADV.*"
    "|[gs]etres[ug]id|.*xattr|waitid|splice|copy_file_range|getrandom|unshare|setns"
    "|O_(PATH|TMPFILE|DIRECT|NOATIME)",
    socket: "SO_(PEERCRED|PASSCRED|DOMAIN|PROTOCOL)|TCP_(USER_TIMEOUT|KEEPIDLE|CORK|INFO)"
    "|MSG_(ERRQUEUE|MORE)|SOCK_(CLOEXEC|NONBLOCK)|AF_(NETLINK|PACKET)|IP_RECVERR",
    signal: "pidfd_.*|SIG(RTMIN|RTMAX|PWR|STKFLT|POLL|CLD)|sig(waitinfo|timedwait)",
    time: "CLOCK_(BOOTTIME|TAI)",
    errno: "EBADFD|EREMOTEIO|ENOMEDIUM|ENOKEY|EUCLEAN|ENONET|ECOMM",
    fcntl: "F_(ADD_SEALS|SEAL_.*|[GS]ETPIPE_SZ)",
    resource: "prlimit",
}

for module, pattern in LINUX_ONLY.items():
    for name in filter(re.compile(pattern).fullmatch, dir(module)):
        delattr(module, name)
sys.platform, actual = "darwin", sys.platform
importlib.import_module("cluster.base.system")
sys.platform = actual

if sys.argv[1:] == ["--import-all"]:
    root = Path(__file__).parents[3]
    for path in (*root.glob("esnode/**/*.py"), *root.glob("cluster/**/*.py")):
        if not {"supervisor", "meters"} & set(path.parts):  # a Linux program; optional libraries
            name = ".".join(path.relative_to(root).with_suffix("").parts)
            importlib.import_module(name.removesuffix(".__init__"))
else:
    importlib.import_module("esnode.cli").main()
