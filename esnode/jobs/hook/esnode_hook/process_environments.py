"""Reads other processes' environments and command lines, without blocking on one that hangs."""

from __future__ import annotations

import _thread
import os
import time
from typing import TYPE_CHECKING

from .process_tree import ProcessSet, has_exited, start_ticks, stat_fields

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

EXEC_ATTEMPTS = 1500
"""Totals more than `SILENT_SECONDS`, so a slow exec counts as hung rather than unrelated."""
EXEC_RETRY_SECONDS = 0.001
ENVIRONMENT_BYTES = 1 << 16
"""Initial read size; larger environments are reread."""
SILENT_SECONDS = 1.0
"""Timeout for reading environments, which normally takes microseconds."""
STUCK_SECONDS = 0.05
"""Time without progress after which more reader threads start."""
_KERNEL_THREAD = 0x00200000
"""Source: PF_KTHREAD in linux/sched.h."""
# Indexes into `stat_fields`. Source: proc_pid_stat(5), which counts from 3 at the state.
_FLAGS = 6
_ENVIRONMENT_START = 47
_ENVIRONMENT_END = 48


def environment_of(pid: int | str, proc: str = "/proc") -> bytes:
    """Read a process's environment, retrying while an exec leaves it briefly empty.

    Source: Linux, environ_read in fs/proc/base.c, create_elf_tables in fs/binfmt_elf.c;
    proc_pidstat_fields(5), fields 50 and 51.

    Raises:
        OSError: the process has exited or belongs to another user.
    """
    empty_at = b""
    for _ in range(EXEC_ATTEMPTS):
        data = _read_at_once(f"{proc}/{pid}/environ")
        fields = [] if data else stat_fields(pid, proc)
        if has_exited(fields) or len(fields) <= _ENVIRONMENT_END:
            return data
        if int(fields[_FLAGS]) & _KERNEL_THREAD:
            return data
        begins = fields[_ENVIRONMENT_START]
        ends = fields[_ENVIRONMENT_END]
        if begins == ends != b"0":  # empty at the same address twice: really empty
            if begins == empty_at:
                break
            empty_at = begins
        time.sleep(EXEC_RETRY_SECONDS if begins == ends else 0.0)
    return b""


def _command_line_of(pid: int, proc: str) -> bytes:
    return _read_at_once(f"{proc}/{pid}/cmdline")


def _read_at_once(path: str) -> bytes:
    """Read a file in one call, because an exec between two reads looks like EOF."""
    size = ENVIRONMENT_BYTES
    while True:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            data = os.read(descriptor, size)
        finally:
            os.close(descriptor)
        if len(data) < size:
            return data
        size *= 8


class EnvironmentReader:
    """Reads process environments without blocking on hung processes.

    The read takes the target's memory lock, which a process stuck in a page fault (dead file
    server, lost GPU) may hold forever. Reads therefore run in threads that are abandoned on
    timeout, and that process is skipped afterwards. Source: Linux, `access_remote_vm` in
    mm/memory.c; `stat` does not take the lock.
    """

    def __init__(self) -> None:
        self._silent: ProcessSet = {}
        """Processes with a read outstanding; a late reader may remove its entry at any time."""
        self._lock = _thread.allocate_lock()

    def read(
        self, pids: Iterable[int], proc: str = "/proc"
    ) -> tuple[dict[int, bytes | OSError], ProcessSet]:
        """Return each pid's environment or error, and the hung processes skipped in this call."""
        return self._read(pids, proc, environment_of)

    def command_lines(self, pids: Iterable[int]) -> dict[int, bytes]:
        """Return the command lines that can be read. They take the same lock as environments."""
        answers, _ = self._read(pids, "/proc", _command_line_of)
        return {pid: answer for pid, answer in answers.items() if isinstance(answer, bytes)}

    def _read(
        self, pids: Iterable[int], proc: str, read_one: Callable[[int, str], bytes]
    ) -> tuple[dict[int, bytes | OSError], ProcessSet]:
        with self._lock:
            silent = self._silent.copy()
            for pid, ticks in silent.copy().items():
                if start_ticks(pid, proc) != ticks:
                    del silent[pid]
                    self._silent.pop(pid, None)
            asked = dict.fromkeys(pids)
            answers = self._answers([pid for pid in asked if pid not in silent], proc, read_one)
            left_out = {
                pid: silent.get(pid) or start_ticks(pid, proc)
                for pid in asked
                if pid not in answers
            }
            return answers, {pid: ticks for pid, ticks in left_out.items() if ticks}

    def _answers(
        self, pids: list[int], proc: str, read_one: Callable[[int, str], bytes]
    ) -> dict[int, bytes | OSError]:
        """Read until done, or until no progress is made for `SILENT_SECONDS`."""
        answers: dict[int, bytes | OSError] = {}
        unread = iter(pids)
        in_flight = set[int]()
        is_over = False
        reader_count = 1
        lock = _thread.allocate_lock()
        is_done = _thread.allocate_lock()  # used as an event: released by the last answer
        is_done.acquire()

        def read() -> None:
            nonlocal reader_count
            while True:
                with lock:
                    pid = None if is_over else next(unread, None)
                    if pid is None:
                        reader_count -= 1
                        return
                    in_flight.add(pid)
                try:
                    answer: bytes | OSError = read_one(pid, proc)
                except OSError as error:
                    answer = error
                with lock:
                    in_flight.discard(pid)
                    if is_over:
                        self._silent.pop(pid, None)  # it was only slow
                        return
                    answers[pid] = answer
                    if len(answers) == len(pids):
                        is_done.release()

        if not pids:
            return answers
        if not _start_thread(read):  # cannot start a thread; read inline
            read()
        answered_before = 0
        in_flight_before = 0
        deadline = 0.0
        while not is_done.acquire(timeout=STUCK_SECONDS):
            with lock:
                now = time.monotonic()
                has_new_answers = len(answers) != answered_before
                # A thread that has not started yet is not stuck.
                is_stuck = not has_new_answers and len(in_flight) == reader_count > 0
                if has_new_answers or len(in_flight) != in_flight_before:
                    answered_before = len(answers)
                    in_flight_before = len(in_flight)
                    deadline = now + SILENT_SECONDS
                elif now >= deadline and is_stuck:
                    is_over = True
                    self._silent.update((pid, start_ticks(pid, proc)) for pid in in_flight)
                    break
                # Double the readers, to get past many hung processes quickly.
                added_count = len(in_flight) if is_stuck else 0
                reader_count += added_count
            for _ in range(added_count):
                if not _start_thread(read):
                    with lock:
                        reader_count -= 1
        return answers


def _start_thread(call: Callable[[], None]) -> bool:
    try:
        _thread.start_new_thread(call, ())
    except RuntimeError:
        return False
    return True
