"""A damaged line of any length is skipped and counted, and the intact lines are all read."""

import io
import os
from contextlib import ExitStack

import pytest

from esnode.power.recordings.log_files import LogFile, find_logs
from esnode.power.recordings.log_table import LogOptions, LogTable
from tests.support.builders.power_logs import estimate_of, result_of

FORMATS = {
    "csv": ("host,time,gpu,power\n", "n1,{at},{gpu},{watts}\n"),
    "quoted": ('"host","time","gpu","power"\n', '"n1","{at}","{gpu}","{watts}"\n'),
    "tabs": ("time\tgpu\tpower\n", "{at}\t{gpu}\t{watts}\n"),
    "spaces": ("time gpu power\n", "{at} {gpu} {watts}\n"),
    "json": ("", '{{"time": {at}, "gpu": {gpu}, "power": {watts}}}\n'),
    "no header": ("", "2026/11/30 12:{minute:02}:00.000, {gpu}, {watts}.00 W\n"),
}
DAMAGES = {
    "4 kB of zeros": b"\0" * 4096,
    "256 kB of zeros": b"\0" * (256 << 10),
    "17 MiB of zeros": b"\0" * (17 << 20),
    "256 kB of other bytes": b"\xff" * (256 << 10),
    "an open quote": b'x"y,"z',
}


def lines_of(name):
    header, row = FORMATS[name]
    rows = [
        row.format(at=1_790_000_000 + 60 * step, minute=step, gpu=gpu, watts=100 + 9 * step + gpu)
        for step in range(40)
        for gpu in (0, 1)
    ]
    return header.encode(), [row.encode() for row in rows]


def read(file):
    table = LogTable(file, LogOptions())
    readings = list(table.readings(lambda *_: True))
    assert list(table.readings(lambda *_: True)) == readings  # the second pass uses an index
    return readings, table.skipped_warning


def read_lines(*lines):
    return read(LogFile("log", lambda: io.BufferedReader(io.BytesIO(b"".join(lines)))))


@pytest.mark.parametrize("name", FORMATS)
@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("at", [3, 50, 80])
def test_damaged_line_is_skipped_and_counted(name, damage, at):
    header, rows = lines_of(name)
    end = b"\n" if at < len(rows) else b""

    readings, warning = read_lines(header, *rows[:at], DAMAGES[damage] + end, *rows[at:])

    assert readings == read_lines(header, *rows)[0]
    assert warning.startswith("1 torn or unreadable line(s)")
    assert warning.endswith(f"line {at + 1 + bool(header)}.")


@pytest.mark.parametrize("name", FORMATS)
@pytest.mark.parametrize("at", [0, 50])
def test_row_that_follows_zero_bytes_adds_no_node_or_gpu(name, at):
    header, rows = lines_of(name)

    readings, warning = read_lines(header, *rows[:at], b"\0" * 4096, *rows[at:])

    assert readings == read_lines(header, *rows[:at], *rows[at + 1 :])[0]
    assert warning.startswith("1 torn or unreadable line(s)")


def test_damaged_line_in_a_pipe_is_skipped():
    header, rows = lines_of("csv")
    reader, writer = os.pipe()
    os.write(writer, b"".join((header, *rows, b"\xff\0\xff")))
    os.close(writer)

    with ExitStack() as stack:
        stack.callback(os.close, reader)
        (file,) = find_logs([f"/dev/fd/{reader}"], stack)

    assert read(file)[0] == read_lines(header, *rows)[0]


def test_estimate_is_that_of_the_intact_lines(tmp_path):
    header, rows = lines_of("csv")
    zeros = DAMAGES["256 kB of zeros"]
    intact = b"".join((header, *rows))
    damaged = b"".join((header, *rows[:50], zeros, b"\n", *rows[50:], zeros))

    expected, found = (
        estimate_of(tmp_path / name, {"log.csv": data}, "--budget=2kW")
        for name, data in (("intact", intact), ("damaged", damaged))
    )

    assert result_of(found)[:3] == result_of(expected)[:3]
    assert "2 torn or unreadable line(s)" in str(found)
