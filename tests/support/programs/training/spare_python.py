"""Lets multiprocessing start its fork server in a Python that has already imported the frameworks.

That server is the real one: it imports the script, and gets each data set through pickle. Only the
start of a new Python, which would import the frameworks for seconds, is replaced by an early fork.
"""

import fcntl
import json
import multiprocessing.util
import os
import socket
import sys

_REAL_SPAWN = multiprocessing.util.spawnv_passfds
_MESSAGE_BYTES = 1 << 18
_FREE_DESCRIPTOR = 512


def prepare():
    """Fork the spare Python. Call this before the script has changed anything."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    owner, spare = os.getpid(), os.fork()
    multiprocessing.util.spawnv_passfds = _REAL_SPAWN
    if spare == 0:
        try:
            ours.close()
            _serve(theirs)
        finally:
            os._exit(0)
    theirs.close()

    def spawn(path, arguments, descriptors):
        words = list(map(os.fsdecode, arguments))
        program, *rest = words[words.index("-c") + 1 :]
        if "forkserver import main" not in program or os.getpid() != owner or ours.fileno() < 0:
            return _REAL_SPAWN(path, arguments, descriptors)
        request = [program, rest, descriptors, dict(os.environ), os.getcwd()]
        with ours:
            socket.send_fds(ours, [json.dumps(request).encode()], descriptors)
        return spare

    multiprocessing.util.spawnv_passfds = spawn


def _serve(connection):
    with connection:
        request, received, _, _ = socket.recv_fds(connection, _MESSAGE_BYTES, 8)
    if not request:  # the script has ended without a fork server
        return
    program, rest, numbers, variables, folder = json.loads(request)
    copies = [fcntl.fcntl(one, fcntl.F_DUPFD, _FREE_DESCRIPTOR) for one in received]
    for descriptor in received:
        os.close(descriptor)
    for copy, number in zip(copies, numbers, strict=True):
        os.dup2(copy, number)
        os.close(copy)
    os.environ.update(variables)
    os.chdir(folder)
    sys.argv = ["-c", *rest]
    exec(program, {})
