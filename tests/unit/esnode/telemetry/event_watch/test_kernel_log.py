"""Reading the kernel log from a saved position: sequence numbers, gaps, rotation and errors."""

import errno
import os
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from esnode.telemetry.event_watch.kernel_log import (
    MESSAGES_AT_ONCE,
    DeviceLog,
    KernelLogPosition,
    KernelLogUnavailable,
    LogClocks,
    open_log,
)
from esnode.telemetry.events.reports import EventReport

CLOCKS = LogClocks(unix_seconds=lambda: 1_000_500.0, monotonic_seconds=lambda: 500.0)
XID = "NVRM: Xid (PCI:0000:18:00): {code}, something"


def record(sequence: int, text: str, seconds: float = 400.0) -> bytes:
    return f"3,{sequence},{int(seconds * 1e6)},-;{text}\n SUBSYSTEM=pci\n".encode()


def device(*answers: bytes | int, position: KernelLogPosition | None = None) -> DeviceLog:
    """Return a fake `/dev/kmsg` whose reads give these records or errno values, and
    then nothing.
    """
    left: Iterator[bytes | int] = iter((*answers, errno.EAGAIN))

    def read(handle: int, size: int) -> bytes:
        answer = next(left, errno.EAGAIN)
        if isinstance(answer, int):
            raise OSError(answer, os.strerror(answer))
        return answer

    return DeviceLog("/dev/kmsg", -1, "boot-a", position, CLOCKS, read=read)


def codes(log: DeviceLog) -> list[int | None]:
    return [one.code for one in log.read().findings if isinstance(one, EventReport)]


def test_log_resumes_after_the_saved_position() -> None:
    before = KernelLogPosition(log="boot-a", number=11)
    records = [record(number, XID.format(code=number)) for number in (10, 11, 12, 13)]

    assert codes(device(*records, position=before)) == [12, 13]
    assert codes(device(*records, position=KernelLogPosition(log="boot-b", number=11))) == [
        10,
        11,
        12,
        13,
    ]


def test_where_the_boot_is_not_known_the_whole_log_is_read() -> None:
    before = KernelLogPosition(log="", number=11)
    log = DeviceLog("/dev/kmsg", -1, "", before, CLOCKS, read=lambda handle, size: b"")

    assert log.position is None


def test_overwritten_records_are_a_gap_of_known_size() -> None:
    log = device(record(10, "one"), errno.EPIPE, record(60, "two"), record(61, "three"))

    batch = log.read()

    assert (batch.gaps_count, batch.lost_count) == (1, 49)
    assert log.position == KernelLogPosition(log="boot-a", number=61, offset_seconds=1_000_000.0)


def test_a_record_that_is_too_long_is_passed_over() -> None:
    assert codes(device(errno.EINVAL, record(1, XID.format(code=48)))) == [48]


def test_old_message_keeps_its_time_and_new_message_gets_current_time() -> None:
    log = device(
        record(1, XID.format(code=48), 400.0), errno.EAGAIN, record(2, XID.format(code=62), 499.0)
    )

    (old,) = log.read().findings
    (new,) = log.read().findings

    assert isinstance(old, EventReport)
    assert isinstance(new, EventReport)
    assert (old.at_unix_seconds, new.at_unix_seconds) == (1_000_400.0, 1_000_500.0)


def test_a_flood_is_read_in_steps() -> None:
    log = device(*(record(number, "noise") for number in range(2 * MESSAGES_AT_ONCE)))

    assert log.read().is_more
    assert log.position is not None
    assert log.position.number == MESSAGES_AT_ONCE - 1


def test_a_file_is_followed_through_rotation(tmp_path: Path) -> None:
    path = tmp_path / "kern.log"
    path.write_text(f"[    1.0] {XID.format(code=31)}\n[    2.0] {XID.format(code=48)}")
    log = open_log(str(path), "", None, CLOCKS)

    assert [one.code for one in log.read().findings if isinstance(one, EventReport)] == [31]
    with path.open("a") as file:
        file.write("\n")
    path.rename(tmp_path / "kern.log.1")
    path.write_text(f"[    3.0] {XID.format(code=62)}\n")
    found = [
        one.code for _ in range(3) for one in log.read().findings if isinstance(one, EventReport)
    ]

    assert found == [48, 62]
    position = log.position
    log.close()
    again = open_log(str(path), "", position, CLOCKS)
    assert again.read().findings == ()
    again.close()


def reports_of(path: Path, *, clocks: LogClocks = CLOCKS) -> list[EventReport]:
    log = open_log(str(path), "", None, clocks)
    found = [one for one in log.read().findings if isinstance(one, EventReport)]
    log.close()
    return found


@pytest.mark.parametrize(
    ("form", "is_exact"),
    [
        pytest.param("%b %e %H:%M:%S n1 kernel: [900000.5] ", True, id="rfc-3164"),
        pytest.param("%Y-%m-%dT%H:%M:%S.250+00:00 n1 kernel: [900000.5] ", False, id="rfc-3339"),
        pytest.param("%Y-%m-%dT%H:%M:%S+0000 n1 kernel: ", True, id="iso-without-a-clock"),
        pytest.param("[%a %b %e %H:%M:%S %Y] ", True, id="dmesg-T"),
    ],
)
def test_file_line_uses_its_timestamp_prefix(tmp_path: Path, form: str, *, is_exact: bool) -> None:
    now = datetime(2026, 1, 3, 12, tzinfo=UTC).timestamp()
    then = datetime(2025, 12, 30, 10, 30, 5, tzinfo=UTC)
    written = (then if "+00" in form else then.astimezone()).strftime(form)
    path = tmp_path / "kern.log"
    path.write_text(f"{written}{XID.format(code=79)}\n")
    clocks = LogClocks(unix_seconds=lambda: now, monotonic_seconds=lambda: 1000.0)

    (report,) = reports_of(path, clocks=clocks)

    assert report.at_unix_seconds == then.timestamp() + (0.0 if is_exact else 0.25)


def test_a_line_of_this_boot_has_the_time_of_the_kernels_clock(tmp_path: Path) -> None:
    path = tmp_path / "kern.log"
    path.write_text(f"1970-01-12T13:54:00+00:00 n1 kernel: [  400.5] {XID.format(code=79)}\n")

    assert [one.at_unix_seconds for one in reports_of(path)] == [1_000_400.5]


def test_multiline_message_is_one_report(tmp_path: Path) -> None:
    path = tmp_path / "dmesg.log"
    path.write_text(
        "[  43.3] NVRM: The NVIDIA GPU 0000:b3:00.0\n"
        "               NVRM: (PCI ID: 10de:26b5) installed in this system has\n"
        "               NVRM: fallen off the bus and is not responding to commands.\n"
    )

    assert [(one.code, one.device) for one in reports_of(path)] == [(79, "0000:b3:00")]


def test_a_replaced_log_file_is_read_from_its_beginning(
    tmp_path: Path,
) -> None:
    path = tmp_path / "kern.log"
    path.write_text(f"[    1.0] {XID.format(code=31)}\n")
    log = open_log(str(path), "", None, CLOCKS)
    log.read()
    position = log.position
    log.close()

    # The inode stays the same, as when a new file reuses that of a deleted one.
    path.write_text("".join(f"[    2.0] {XID.format(code=code)}\n" for code in (48, 62, 63)))
    again = open_log(str(path), "", position, CLOCKS)
    batch = again.read()
    again.close()

    assert [one.code for one in batch.findings if isinstance(one, EventReport)] == [48, 62, 63]
    assert batch.gaps_count == 1


@pytest.mark.parametrize(
    ("make", "hint"),
    [
        pytest.param(lambda path: None, "kernel_log_path", id="missing"),
        pytest.param(Path.mkdir, "neither", id="folder"),
        pytest.param(os.mkfifo, "neither", id="pipe"),
    ],
)
def test_path_that_is_no_log_gives_one_line_error(
    tmp_path: Path, make: Callable[[Path], None], hint: str
) -> None:
    path = tmp_path / "log"
    make(path)

    with pytest.raises(KernelLogUnavailable) as caught:
        open_log(str(path), "", None, CLOCKS)

    assert hint in str(caught.value)
    assert str(path) in str(caught.value)
    assert "\n" not in str(caught.value)


def test_read_failure_gives_one_line_error_and_closes_the_file() -> None:
    before = len(os.listdir("/proc/self/fd"))

    with pytest.raises(KernelLogUnavailable, match="/proc/self/mem"):
        open_log("/proc/self/mem", "", None, CLOCKS)

    assert len(os.listdir("/proc/self/fd")) == before


def test_the_log_of_this_machine_is_read_to_its_end() -> None:
    try:  # with dmesg_restrict, the kernel refuses despite the file's mode
        os.close(os.open("/dev/kmsg", os.O_RDONLY))
    except OSError as error:
        pytest.skip(f"cannot open /dev/kmsg: {error.strerror}")
    log = open_log("/dev/kmsg", "boot", None, CLOCKS)

    while log.read().is_more:
        pass

    assert log.position is not None
    log.close()
