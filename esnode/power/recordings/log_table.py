"""Streams the readings of one power log: CSV, columns between spaces, or JSON lines.

A power log is a table of GPU power readings that a site has recorded with its own tools, such as
`nvidia-smi`, `dcgmi` or Grafana. The layout is not declared, so this module detects it. The terms:

- A log is *long* if each row is one GPU at one time, and *wide* if each column is a GPU.
- A column's *role* is what the column holds, such as `time`, `power`, `gpu` or `node`.
- A *series* is one quantity (the draw, or a power limit) of one GPU.
- A *legend* is the name that Grafana gives to a series, such as `node1 GPU 0`.
- *Other loads* are things whose draw is not a GPU's: whole nodes, power supplies and CPUs.

A variable named `at` is a column's position, and `at_ms` is a Unix time in milliseconds.
"""

import csv
import json
import math
import re
import sys
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import cached_property, lru_cache
from itertools import compress, islice, pairwise, product
from statistics import multimode
from typing import NamedTuple, NoReturn

from esnode.base.inputs.errors import BadDocument, BadValue, shortened, shortened_list
from esnode.power.recordings import RecordingError, metrics
from esnode.power.recordings import log_columns as columns
from esnode.power.recordings.csv_cells import AmbiguousDate, parse_cell_time, parse_cell_watts
from esnode.power.recordings.labels import normalized
from esnode.power.recordings.late_keys import late_keys
from esnode.power.recordings.left_out import (
    POWER_WORD,
    possible_gpu_columns,
    unread_columns_warning,
)
from esnode.power.recordings.line_index import IsWanted, LineIndex
from esnode.power.recordings.log_files import LogFile
from esnode.power.recordings.metrics import Labels, Quantity
from esnode.power.recordings.plausibility import names_gpu, names_other_load, other_loads_error
from esnode.power.recordings.wandb import groups_warning, is_statistic, maximum_of
from esnode.power.recordings.wide_columns import WideColumn, legend_columns, named_columns

SeriesKey = tuple[Quantity, frozenset[tuple[str, str]]]

# Stand-ins for a delimiter, in the two formats that the `csv` module does not parse.
_SPACES = " "
_JSON = "{"
# The header is searched for in this many lines at the top of the file.
_PREAMBLE_LINES = 20
_PROBED_ROWS = 4000
_GPUS_MAX = 32
# Replaces a damaged line. One cell is too few for a row, so the line is skipped and counted.
_TORN_LINE = "torn"
_DAY_MS = 86_400_000
_TORN_COUNT_MAX = 10
_TORN_RATIO_MAX = 0.1
"""More unreadable lines than both together mean that the format was misunderstood."""
_SECONDS = re.compile(r"[0-5]\d(?:\.\d+)?")
_ELAPSED_MAX = 1e9
"""A higher number is a Unix time."""
_CLOCK_LENGTH = len("hh:mm")
# The formats that an error can suggest for --time-format.
_DATE_FORMATS = ("%d/%m/%Y", "%m/%d/%Y", "%d-%m-%Y", "%m-%d-%Y", "%d/%m/%y", "%m/%d/%y", "%d %b %Y")
_CLOCK_FORMATS = ("%H:%M:%S", "%H:%M:%S.%f", "%H:%M", "%I:%M:%S %p", "%I:%M %p")
_OTHER_QUANTITY = re.compile(r"mem|util|temp|clock|clk|fan|percent|%", re.IGNORECASE)
_PREFIX = re.compile(r"\S+: ")
"""pdsh and clush put the node's name before each line."""
_LABELS = {"model", "series", "__name__", *(name.lower() for name in metrics.KNOWN_LABELS)}
_LIMIT_ROLES = {*columns.QUANTITIES} - {"power"}


class LogOptions(NamedTuple):
    """The user's options, for facts that a log may not contain."""

    columns: str = ""
    time_format: str = ""
    interval_ms: int = 0
    gpu_count: int = 0
    group_label: str = "rack"
    undated_start_ms: int = 0
    """The midnight at which logs without dates begin."""


class LogTable:
    """Detects one log's layout, and then streams its readings.

    The constructor finds the delimiter, the header and each column's role. A row's GPU is given by
    a column (long), by each column's name (wide), or only by the order of the rows. In the last
    case the rows come in *rounds* of one row per GPU, with a pause between rounds.

    `readings` may be called repeatedly, and reads the file each time. It skips a few *torn* lines,
    which were cut off or garbled, and refuses a log that has many.
    """

    def __init__(self, file: LogFile, options: LogOptions) -> None:
        self.path = file.path
        self._file = file
        self._options = options
        # The keys are the warnings; the dictionary serves as an ordered set.
        self.warnings: dict[str, None] = {}
        self.round_sizes: dict[str, int] = {}
        """The GPUs of each node, if only the order of the rows tells them apart."""
        self.series_with_blanks: set[SeriesKey] = set()
        """The draws that have an empty cell. Some may have no reading at all."""
        self._line = 1
        """The line that an error refers to."""
        # A longer pause between two rows of one node starts a new round.
        self._round_gap_ms = math.inf
        self._last_line = 0
        """The furthest line that any pass has reached."""
        self._torn: dict[int, BadDocument] = {}
        self._messages: set[int] = set()
        """The lines that hold no reading, such as a driver's error."""
        self._has_only_messages = False
        self._index: LineIndex | None = None
        """Set after a whole pass, if each row has its date and its GPU without the earlier rows."""
        self._has_dates = True
        self._elapsed_unit_ms: int | None = None
        """Set if the times count from the start of the log."""
        with self._located():
            self._delimiter, self._skipped, self._header, self._names = self._find_header()
            names = self._names
            self._times = [names.index(role) for role in ("date", "time") if role in names]
            self._find_elapsed_times()
            self._scales = list(map(columns.scale_of, self._header))
            wanted = {*_LABELS, options.group_label.lower()}
            self._labels = [column for column, name in enumerate(names) if name in wanted]
            node_columns = (names.index(role) for role in ("node", "instance") if role in names)
            self._node = next(node_columns, None)
            self._wide = self._wide_columns()
            self._warn_of_unread_draws()
            if self._wide:  # such as a row number, which names no GPU
                self._labels = [
                    column for column in self._labels if names[column] not in ("gpu", "uuid")
                ]
            # An *ordered* log names no GPU, so only a row's position in its round identifies the
            # GPU.
            self._is_ordered = not (self._wide or columns.GPU_ROLES & {*names})
            if not (self._times or options.interval_ms or self._header[0].startswith("#")):
                error = columns.missing_column("with a time", "time", self._header)
                raise BadDocument(f"{error}. If there is none, pass --interval")
            if self._is_ordered and not options.gpu_count:
                self._find_rounds()

    def _find_header(self) -> tuple[str, int, list[str], list[str]]:
        """Return the delimiter, the number of lines before the data, the header and its roles."""
        given, renames = columns.parse_columns(self._options.columns)
        candidates = []
        damaged = set()
        # Try each early line with each delimiter. Prefer a real delimiter to spaces, then more
        # recognised roles, then the earlier line, then more cells.
        for number, text in enumerate(islice(self._file.lines(), _PREAMBLE_LINES)):
            line, _, _ = text.partition("\0")  # GPU-Z can end its header with a null character
            if line != text:
                damaged.add(number + 1)
            delimiters = _JSON if line.startswith(_JSON) else f",;\t|{_SPACES}"
            for delimiter in delimiters:
                cells = next(_split([line], delimiter, None), [])
                is_data = any(re.fullmatch(r"[0-9.,]+( ?W)?", cell) for cell in cells)
                if is_data and line != text:
                    continue
                # A line with numbers is data. Its header is the one given with --columns, or else a
                # guess.
                header = given or (is_data and columns.guess_header(cells)) or cells
                names = columns.column_names(header, renames)
                roles = {"time", "date", "power", "gpu"} & {*names}
                is_prose = delimiter == _SPACES and (len(roles) < 2 or "," in line)
                is_known = roles or (not is_data and named_columns(header, [], renames))
                is_header = is_known and not is_prose and (is_data or not given)
                if is_header and len(cells) == len(header):
                    # A header line is skipped. A first line of data, or of JSON, is read again as a
                    # row.
                    is_header_line = header is cells
                    skipped = number + 1 if is_header_line else number
                    if delimiter == _JSON:  # has no titles, so earlier lines count as unreadable
                        skipped = 0
                    is_delimited = delimiter != _SPACES and len(cells) > 1
                    rank = (is_delimited, len(roles), -number, len(cells))
                    candidates.append((rank, number + 1, (delimiter, skipped, header, names)))
        if not candidates and re.match(r"\s*\[\s*\{", "".join(islice(self._file.lines(), 2))):
            raise BadDocument("is a JSON array; convert it to JSON lines with `jq -c '.[]' FILE`")
        if not candidates and given:
            raise BadDocument(f"has no row of {len(given)} cells with a power; check --columns")
        if not candidates:
            raise BadDocument(
                "has no header with a time column or a draw; name all columns in order, as in "
                "--columns time,gpu,power. If the file is not a table, record one with "
                f"{columns.RECORD_COMMAND}"
            )
        _, first_line, (delimiter, skipped, header, names) = max(candidates)
        if delimiter == _JSON:
            header = [*header, *late_keys(header, self._file.lines(), renames)]
            names = columns.column_names(header, renames)
        self._line = max(1, skipped)
        self._messages |= {number for number in damaged if number < first_line}
        return delimiter, skipped, header, names

    def _cells(self) -> Iterator[list[str]]:
        lines = islice(self._file.lines(), self._skipped, None)
        return _split(lines, self._delimiter, self._header)

    def _find_elapsed_times(self) -> None:
        """Accept times that count from the log's start, if their column names the unit."""
        if self._options.time_format or (self._options.interval_ms and not self._times):
            return
        rows = list(islice(self._cells(), _PREAMBLE_LINES))
        for at, name in enumerate(self._header):
            unit_ms = columns.elapsed_unit_ms(name)
            if not unit_ms or self._times not in ([], [at]):
                continue
            cells = [self._with_point(row[at]) for row in rows if len(row) > at and row[at]]
            if 2 * sum(map(_is_elapsed_time, cells)) > len(cells):
                self._times = [at]
                self._elapsed_unit_ms = unit_ms
                self.warnings[
                    f"The column {shortened(name, 30)} counts from the start of a log, so all logs "
                    "count as concurrent, and the dates are made up."
                ] = None

    def _with_point(self, number: str) -> str:
        """Replace a decimal comma. Under other delimiters, a comma may separate thousands."""
        return number.replace(",", ".") if self._delimiter == ";" else number

    def _numbered_cells(self, is_wanted: IsWanted | None) -> Iterator[tuple[int, list[str]]]:
        """Return each line's number and cells, without the blocks that the index rules out."""
        if self._index is None or is_wanted is None:
            return enumerate(self._cells(), self._skipped + 1)
        numbers = compress(range(self._skipped + 1, sys.maxsize), self._index.selectors(is_wanted))
        lines = islice(self._file.lines(), self._skipped, None)
        selected = compress(lines, self._index.selectors(is_wanted))
        return zip(numbers, _split(selected, self._delimiter, self._header), strict=False)

    def _wide_columns(self) -> list[tuple[int, SeriesKey]]:
        """Return the position and series of each GPU column of a wide log; empty for a long log.

        A *wide* log has a column for each GPU, and a *long* log a row for each GPU.
        """
        rows = list(islice(self._cells(), _PREAMBLE_LINES))
        first_full_row = next((row for row in rows if len(row) == len(self._header)), [])
        _, renames = columns.parse_columns(self._options.columns)
        found = named_columns(self._header, first_full_row, renames)
        found = self._without_other_loads(found)
        draws = {column.at for column in found if column.quantity is Quantity.DRAW}

        # A draw column that names no GPU makes the log long if the user chose it, if no other
        # column has a draw, or if a column identifies each row's GPU.
        if "power" in self._names and self._names.index("power") not in draws:
            is_chosen = any(role == "power" for role, _ in renames)
            if is_chosen or not draws or columns.GPU_ROLES & {*self._names}:
                self._choose_draw_column()
                return []

        # No column is named like `gpu0_power_w`, so try Grafana's series names.
        if not draws:
            found += self._legend_columns(rows, {column.at for column in found})
        counts = Counter(self._header)
        has_repeated_name = len({self._header[column.at] for column in found}) < len(found)
        if has_repeated_name or any(counts[self._header[at]] > 1 for at in draws):
            raise BadDocument(f"has columns of the same name; set the legend to {columns.LEGEND}")
        positions = {name: at for at, name in enumerate(self._header)}
        found += [
            column._replace(at=at, quantity=Quantity.HIGHEST_DRAW)
            for column in found
            if column.at in draws and (at := positions.get(maximum_of(self._header[column.at])))
        ]
        for column in found:
            self._scales[column.at] = column.scale
        return [(column.at, _key(column.quantity, column.labels)) for column in found]

    def _without_other_loads(self, found: list[WideColumn]) -> list[WideColumn]:
        """Drop columns such as `n1_watts`, whose number is not a GPU's. Refuse a log of those."""
        gpus = [column for column in found if not names_other_load(self._header[column.at])]
        others = [self._header[column.at] for column in found if column.quantity is Quantity.DRAW]
        has_gpu_draw = any(column.quantity is Quantity.DRAW for column in gpus)
        if others and not has_gpu_draw and not self._has_gpu_column():
            raise other_loads_error(others)
        return gpus

    def _has_gpu_column(self) -> bool:
        """Whether a column that is not numbered could hold the GPUs' draw."""
        draw = self._header[self._names.index("power")] if "power" in self._names else ""
        return bool({"gpu", "uuid"} & {*self._names} or (draw and not names_other_load(draw)))

    def _choose_draw_column(self) -> None:
        """Settle on a long log's only draw. Refuse several GPUs in a row, or another load."""
        first, *others = (at for at, name in enumerate(self._names) if name == "power")
        if columns.GPU_ROLES & {*self._names}:  # a row is one GPU, so further draws repeat it
            for at in others:
                self._names[at] = ""
            return
        given, _ = columns.parse_columns(self._options.columns)
        if others or [name.lower() for name in given].count("power") > 1:
            raise BadDocument(
                f"--columns selects several columns as power; {columns.SEVERAL_GPUS_ADVICE}"
            )
        if names_other_load(self._header[first]):
            raise other_loads_error([self._header[first]])

    def _warn_of_unread_draws(self) -> None:
        """Warn of the columns that may stand for more GPUs than are read."""
        if not self._wide and columns.GPU_ROLES & {*self._names}:
            return
        _, renames = columns.parse_columns(self._options.columns)
        read = [self._header[at] for at in self._draws]
        used = {*self._times, *self._labels, *self._draws, *(at for at, _ in self._wide)}
        unread = [
            name
            for at, name in enumerate(self._header)
            if at not in used and self._names[at] not in _LIMIT_ROLES
        ]
        indexes = {metrics.index_of(dict(labels)) for _, (_, labels) in self._wide}
        is_chosen = any(role == "power" for role, _ in renames)
        if possible := possible_gpu_columns(unread, read, indexes, is_chosen=is_chosen):
            self.warnings[unread_columns_warning(read, possible)] = None
        if warning := groups_warning(read):
            self.warnings[warning] = None

    def _legend_columns(self, rows: Sequence[list[str]], taken: set[int]) -> list[WideColumn]:
        """Read the columns that are not `taken` as Grafana's series names, or raise why not."""
        if {"gpu", "uuid"} & {*self._names}:
            raise self._missing_draw()
        statistics = (at for at, name in enumerate(self._header) if is_statistic(name))
        taken = {*taken, *self._times, *self._labels, *statistics}
        found, errors = legend_columns(
            {at: name for at, name in enumerate(self._header) if name and at not in taken}
        )

        # A column that could not be interpreted is worth mentioning only if it holds numbers.
        ignored = [at for at in errors if _holds_numbers(rows, at)]
        # `PSU 1` and `node 2` have the form of `HOST GPU`, but a host's name has a number.
        other_loads = [
            column.at
            for column in found
            if (host := column.labels.get("host", "")).isalpha() and names_other_load(host)
        ]
        found = [column for column in found if column.at not in other_loads]
        ignored = sorted((*ignored, *other_loads))
        if not found:
            raise self._no_gpu_error(ignored, errors)
        if ignored:
            names = shortened_list([shortened(self._header[at], 30) for at in ignored])
            self.warnings[f"Columns that name no GPU's draw were ignored: {names}."] = None
        return found

    def _no_gpu_error(self, ignored: Sequence[int], errors: dict[int, BadDocument]) -> BadDocument:
        """Explain why none of these columns of numbers is a GPU's draw."""
        draws = [at for at in ignored if not _OTHER_QUANTITY.search(self._header[at])]
        # One draw among other quantities is one GPU's. Several may be one for each GPU.
        if len(self._possible_draws(draws)) == 1:
            return self._missing_draw()
        loads = [self._header[at] for at in draws if names_other_load(self._header[at])]
        # Beside other quantities, a bare `cpu` is more likely a utilization than a draw.
        if loads and (draws == ignored or any(map(POWER_WORD.search, loads))):
            return other_loads_error(loads)
        unnamed = [at for at in draws if not names_other_load(self._header[at])]
        return errors[unnamed[0]] if unnamed else self._missing_draw()

    def _possible_draws(self, positions: Iterable[int]) -> list[str]:
        """Return the names among these columns that could be a GPU's draw."""
        names = (self._header[at] for at in positions if self._names[at] not in columns.QUANTITIES)
        return [name for name in names if POWER_WORD.search(name) and not names_other_load(name)]

    def _missing_draw(self) -> BadDocument:
        names = self._possible_draws(range(len(self._header))) or self._header
        names = [name for name in names if not is_statistic(name)]
        error = columns.missing_column("power.draw", "power", names)
        return BadDocument(
            f"{error}. If none is a GPU's draw, record that with {columns.RECORD_COMMAND}"
        )

    @cached_property
    def names_gpus(self) -> bool:
        """Whether the columns say that the draws are those of GPUs."""
        if not self._wide and columns.GPU_ROLES & {*self._names}:
            return True
        return any(names_gpu(self._header[at]) for at in self._draws)

    @cached_property
    def _draws(self) -> list[int]:
        """The columns that are read as draws."""
        if self._wide:
            return [at for at, (quantity, _) in self._wide if quantity is Quantity.DRAW]
        return [at for at, name in enumerate(self._names) if name == "power"]

    @cached_property
    def stated_gpu_count(self) -> int:
        """The node's GPUs according to CodeCarbon's `gpu_count` or nvidia-smi's `count`, or 0."""
        is_nvidia_smi = any(name.startswith("power.draw") for name in self._header)
        names = ("gpu_count", "count") if is_nvidia_smi else ("gpu_count",)
        if not (positions := [at for at, name in enumerate(self._names) if name in names]):
            return 0
        with self._located():
            rows = list(islice(self._cells(), _PREAMBLE_LINES))
        cells = (row[at] for row in rows if len(row) == len(self._header) for at in positions)
        return max((int(cell) for cell in cells if re.fullmatch("[0-9]{1,2}", cell)), default=0)

    @property
    def skipped_warning(self) -> str:
        """Count the lines that were skipped so far; empty if there is none."""
        if not (lines := {*self._torn, *self._messages}):
            return ""
        return (
            f"{len(lines):,} torn or unreadable line(s) in {self.path} were skipped; the first is "
            f"line {min(lines):,}."
        )

    def _skip(self, error: BadDocument) -> None:
        """Count the current line as torn, unless there are too many."""
        self._torn.setdefault(self._line, error)
        if len(self._torn) > _TORN_COUNT_MAX + _TORN_RATIO_MAX * self._last_line:
            self._refuse()

    def _refuse(self) -> NoReturn:
        """Raise the error of the first torn line."""
        self._line = min(self._torn)
        raise self._torn[self._line]

    def _find_rounds(self) -> None:
        """Learn the GPUs per node from the pauses between rounds of rows.

        A log without a GPU column writes one row per GPU in quick succession, a *round*, and then
        pauses. A node's number of GPUs is the most common size of its rounds.
        """
        times: defaultdict[str, list[int]] = defaultdict(list)
        for at_ms, node, _ in islice(self._rows(), _PROBED_ROWS if self._times else 0):
            times[node].append(at_ms)
        gaps = sorted(
            abs(later - earlier)
            for node_times in times.values()
            for earlier, later in pairwise(node_times)
        ) or [0]
        # The longest gaps are the pauses; the 95th percentile leaves out rare outages.
        self._round_gap_ms = gaps[math.ceil(0.95 * (len(gaps) - 1))] / 2
        for node, node_times in times.items():
            round_starts = [
                row
                for row in range(1, len(node_times))
                if abs(node_times[row] - node_times[row - 1]) > self._round_gap_ms
            ]
            sizes = (end - start for start, end in pairwise([0, *round_starts, len(node_times)]))
            self.round_sizes[node] = max(multimode(sizes))
        if not self._times or max(self.round_sizes.values(), default=0) > _GPUS_MAX:
            raise BadDocument(
                "has no column index or uuid, and its times do not tell the GPUs apart; pass "
                "--gpus N or --columns gpu=NAME"
            )

    def _rows(self, is_wanted: IsWanted | None = None) -> Iterator[tuple[int, str, list[str]]]:
        """Yield each row's time, node and cells. The node is empty if the row names none.

        Repeated headers are skipped. A row of data that cannot be parsed is recorded with `_skip`,
        but an ambiguous date is an error.
        """
        width = len(self._header)
        is_after_header = False
        row_count = 0
        first_name = self._header[0].rpartition(": ")[2]
        is_one_node = self._node is None and not {"series", "uuid"} & {*self._names}
        latest_ms: dict[str, int] = {}
        rows_by_series: Counter[tuple[str, ...]] = Counter()
        index = None if self._index else LineIndex()
        for line, cells in self._numbered_cells(is_wanted):
            if not any(cells):
                continue
            # Remove the `NODE: ` prefix of pdsh or clush.
            node, _, cells[0] = cells[0].rpartition(": ")
            is_legend = cells[0].startswith("#") or cells[0] == "ID"  # of dmon, or of dcgmi
            if is_legend or (cells[0] == first_name and cells[1:] == self._header[1:]):
                is_after_header = True
                continue
            self._line = line
            if line > self._last_line:
                self._last_line = line
            if len(cells) != width and (len(cells) < width or any(cells[width:])):
                if any(map(_is_number, cells)):
                    self._skip(BadDocument(f"has {len(cells)} cells, but the header has {width}"))
                else:
                    self._messages.add(line)
                continue
            row_count += 1
            if self._node is not None:
                node = cells[self._node]
            if self._times:
                text = cells[self._times[0]]
                if len(self._times) > 1:  # a date and a time of day
                    text += f" {cells[self._times[1]]}"
                try:
                    at_ms = self._time(text, latest_ms.get(node))
                except BadDocument as error:
                    if isinstance(error.__cause__, AmbiguousDate):  # whole days would be lost
                        raise
                    self._skip(error)
                    continue
            else:
                # Without a time column, the time follows from the row's number within its series.
                key = node, *(cells[column] for column in self._labels)
                at_ms = self._counted_time(rows_by_series[key])
                rows_by_series[key] = rows_by_series[key] + 1
            if is_after_header and index and is_one_node and at_ms < latest_ms.get(node, 0):
                raise BadDocument(
                    "starts again at an earlier time, as if several nodes' files were joined; "
                    "pass each with its own --file"
                )
            is_after_header = False
            latest_ms[node] = at_ms
            if index:
                index.add(line - self._skipped - 1, at_ms)
            yield at_ms, node, cells
        if index is None:  # an earlier pass has checked the whole log
            return
        if self._times and self._has_dates and not self._is_ordered:
            self._index = index
        # A short log stays below `_TORN_COUNT_MAX` even if much of it is unreadable.
        if self._torn and 2 * len(self._torn) > row_count:
            self._refuse()
        self._has_only_messages = bool(self._messages) and not row_count

    def require_rows(self) -> None:
        """Raise `RecordingError` if a whole pass has found lines, but no row among them."""
        if self._has_only_messages:
            self._line = min(self._messages)
            with self._located():
                raise self._unreadable_line_error()

    def _unreadable_line_error(self) -> BadDocument:
        """Explain the current line of a log in which no line is a row."""
        line = next(islice(self._file.lines(), self._line - 1, None))
        if self._delimiter not in (_JSON, _SPACES) and line.count('"') % 2:
            at = len(next(_split([f'{line.rstrip()}"'], self._delimiter, None))) - 1
            column = shortened(self._header[min(at, len(self._header) - 1)], 30)
            return BadDocument(
                f"the cell in the column {column} has a line break or an unclosed quote; write "
                "each row on one line"
            )
        return BadDocument(
            f"{shortened(line.strip())!r} is not a row of {len(self._header)} cells, and the log "
            "has no readings"
        )

    def _time(self, text: str, latest_ms: int | None) -> int:
        """Parse a row's time. `latest_ms` is that of the node's previous row."""
        try:
            if self._options.time_format:
                return _formatted_time(text, self._options.time_format)
            if self._elapsed_unit_ms:
                number = self._with_point(text)
                if not _is_elapsed_time(number):
                    raise BadDocument(f"{shortened(text)!r} is not a time since the log's start")
                return self._options.undated_start_ms + round(float(number) * self._elapsed_unit_ms)
            minute, _, seconds = text.rpartition(":")
            within_ms = _within_minute_ms(seconds)
            if within_ms is None or (minute_ms := _minute_ms(minute)) is None:
                return parse_cell_time(text)
            at_ms = minute_ms + within_ms
            if len(minute) > _CLOCK_LENGTH:
                return at_ms
            self._has_dates = False
            self.warnings["The logs have no dates, so they count from one day."] = None
            # A clock that goes back by over two hours has passed midnight.
            since = latest_ms - _DAY_MS // 12 if latest_ms else self._options.undated_start_ms
            return since + (at_ms - since) % _DAY_MS
        except BadValue as error:
            raise BadDocument(f"{shortened(text)!r} {error}, {_time_advice(text)}") from error

    def _counted_time(self, count: int) -> int:
        """Make up a time for a row of a log without times, from its number in its series."""
        interval_ms = self._options.interval_ms or 1000
        if not count:
            self.warnings[
                f"The logs have no times, and count as concurrent, with {interval_ms / 1000:g} "
                "s between readings (--interval), and the dates are made up. `nvidia-smi dmon -o "
                "DT` records times."
            ] = None
        rounds = count // self._options.gpu_count if self._is_ordered else count
        return self._options.undated_start_ms + rounds * interval_ms

    def readings(
        self, is_wanted: IsWanted, *, only_draws: bool = False
    ) -> Iterator[tuple[SeriesKey, int, float]]:
        """Yield the series, time and watts of each cell at the wanted times.

        `only_draws` leaves out the limits, and adds a chart's maxima.
        """
        draws = {Quantity.DRAW, Quantity.HIGHEST_DRAW}
        quantities = draws if only_draws else {*Quantity} - {Quantity.HIGHEST_DRAW}

        @lru_cache(maxsize=1 << 14)
        def series(*identity: str) -> list[tuple[int, SeriesKey]]:
            found = self._series(*identity)
            return [(at, key) for at, key in found if quantity_of(key) in quantities]

        latest: dict[str, tuple[int, int]] = {}
        """By node: the time of its previous row, and the rows so far in the present round."""
        position = ""
        with self._located():
            for at_ms, node, cells in self._rows(is_wanted):
                # Without a GPU column, the GPU's index is the row's position within its round.
                if self._is_ordered:
                    before_ms, count = latest.get(node, (at_ms, 0))
                    if abs(at_ms - before_ms) > self._round_gap_ms:
                        count = 0  # a new round
                    size = self._options.gpu_count or self.round_sizes.get(node, _GPUS_MAX)
                    position = str(count % size)
                    latest[node] = (at_ms, count + 1)
                if is_wanted(at_ms, at_ms):
                    for column, key in series(node, position, *[cells[at] for at in self._labels]):
                        try:
                            if cells[column]:
                                yield key, at_ms, _watts(cells[column], self._scales[column])
                            elif only_draws and quantity_of(key) is Quantity.DRAW:
                                self.series_with_blanks.add(key)
                        except BadDocument as error:
                            self._skip(error)

    def _series(self, node: str, position: str, *cells: str) -> list[tuple[int, SeriesKey]]:
        """Return the column and the series of each reading in a row with these labels."""
        named = {self._names[at]: cell for at, cell in zip(self._labels, cells, strict=True)}
        labels = {"host": node, "gpu": position, "modelName": named.pop("model", ""), **named}
        if self._wide:
            return [
                (at, _key(column_quantity, labels | dict(column_labels)))
                for at, (column_quantity, column_labels) in self._wide
            ]

        # In a long log, a column with the metric's name or a series legend can set the quantity.
        # Without either, the readings are draws.
        quantity = columns.METRICS.get(named.get("__name__", metrics.DRAW_METRICS[0]).lower())
        if legend := labels.pop("series", ""):
            if legend.lower() in columns.METRICS or (labels["gpu"] and legend.isidentifier()):
                # Braces make `series_of` read the legend as a metric's name.
                legend += "{}"
            quantity, own_labels = columns.series_of(legend) or (None, {})
            labels |= own_labels
        if quantity is None:
            return []
        roles = columns.QUANTITIES | {"power": quantity}
        return [
            (at, _key(roles[role], labels)) for at, role in enumerate(self._names) if role in roles
        ]

    @contextmanager
    def _located(self) -> Iterator[None]:
        """Add the file's path and the current line to the errors that are raised in the block."""
        try:
            yield
        except BadDocument as error:
            raise RecordingError(f"{self.path}: line {self._line}: {error}") from error


def _split(lines: Iterable[str], delimiter: str, keys: Sequence[str] | None) -> Iterator[list[str]]:
    """Yield each line's cells. Those of JSON are the values of `keys`, or else the keys."""
    # A crash can leave zero bytes anywhere in a line. Within a name, they would add a GPU or node.
    lines = (_TORN_LINE if "\0" in line else line for line in lines)
    if delimiter == _JSON:
        for line in lines:
            try:
                row = json.loads(line)
                yield list(row) if keys is None else [_json_cell(row.get(key)) for key in keys]
            except AttributeError, RecursionError, ValueError:
                yield [line.strip()]
    elif delimiter == _SPACES:
        for line in lines:
            prefix = found[0] if (found := _PREFIX.match(line)) else ""
            # Split at spaces, but keep `# gpu`, `GPU 0`, `312 W` and `power [W]` in one cell each.
            # `[N/A]` is a value, and is not joined to the cell before it.
            cells = re.findall(
                r"(?:#\s*|GPU (?=\d))?\S+(?: W\b| \[\S+\](?<!A\]))?", line[len(prefix) :]
            )
            # A date and a time of day under one header are one cell.
            if keys and len(cells) == len(keys) + 1 and ":" in cells[1]:
                cells[:2] = [" ".join(cells[:2])]
            yield [prefix + cell for cell in cells[:1]] + cells[1:]
    else:
        for line in lines:
            yield list(map(str.strip, _csv_cells(line.replace("\xa0", " "), delimiter)))


def _csv_cells(line: str, delimiter: str) -> list[str]:
    """Split one line by itself, so that an open quote cannot swallow the following lines."""
    quotes_count = line.count('"')
    if quotes_count % 2:
        return [_TORN_LINE]
    if not quotes_count and len(line) < csv.field_size_limit():
        return line.split(delimiter)  # much faster than a new reader
    try:
        return next(csv.reader([line], delimiter=delimiter, skipinitialspace=True))
    except csv.Error:  # a huge cell: damage, or a wide header under the wrong delimiter
        return [_TORN_LINE]


def _json_cell(value: object) -> str:
    return "" if value is None else str(value)


def quantity_of(key: SeriesKey) -> Quantity:
    """Return what a series holds."""
    quantity, _ = key
    return quantity


def _key(quantity: Quantity, labels: Labels) -> SeriesKey:
    return quantity, frozenset(
        normalized({name: value for name, value in labels.items() if value}).items()
    )


def _watts(cell: str, scale: float) -> float:
    try:
        return float(cell) * scale if scale != 1 else float(cell.removesuffix(" W"))
    except ValueError:
        try:
            return parse_cell_watts(cell) * (scale if cell[-1].isdigit() else 1)
        except BadValue as error:
            raise BadDocument(f"{shortened(cell)!r} {error}") from error


def _is_number(cell: str) -> bool:
    try:
        return not math.isnan(parse_cell_watts(cell))
    except BadValue:
        return False


def _holds_numbers(rows: Iterable[Sequence[str]], at: int) -> bool:
    return any(_is_number(row[at]) for row in rows if len(row) > at)


def _is_elapsed_time(text: str) -> bool:
    try:
        return 0 <= float(text) < _ELAPSED_MAX
    except ValueError:
        return False


def _time_advice(text: str) -> str:
    """Say how to read a time that was not understood, with its own format where that is found."""
    if _is_elapsed_time(text.replace(",", "").rstrip(" ms")):
        return (
            "or, if it counts from the log's start, name its column time_s or time_ms, and write "
            "every time as a plain number, such as 1234.5"
        )
    fitting = []
    for time_format in map(" ".join, product(_DATE_FORMATS, _CLOCK_FORMATS)):
        with suppress(BadDocument):
            _formatted_time(text, time_format)
            fitting.append(repr(time_format))
    examples = " or ".join(fitting) or "'%d/%m/%Y %H:%M:%S'"
    return f"or pass --time-format, as in {examples}"


@lru_cache(maxsize=1 << 12)
def _within_minute_ms(seconds: str) -> int | None:
    return round(1000 * float(seconds)) if _SECONDS.fullmatch(seconds) else None


@lru_cache(maxsize=1 << 11)
def _minute_ms(text: str) -> int | None:
    """Parse a time without its seconds, once for all its rows. A time of day counts from 0."""
    if not re.search(r"\d:\d\d$", text):
        return None
    date = "" if len(text) > _CLOCK_LENGTH else "1970-01-01 "
    try:
        return parse_cell_time(f"{date}{text}:00")
    except BadValue:
        return None


@lru_cache(maxsize=16)
def _formatted_time(text: str, time_format: str) -> int:
    # Python 3.14 would take the year 1900, and 3.15 would find no match.
    if "%d" in time_format and not re.search("%[YyGcxDF]", time_format):
        raise BadDocument("--time-format has no year; add the year to the log's times, and %Y")
    try:
        moment = datetime.strptime(text, time_format)  # noqa: DTZ007
    except ValueError, re.error:
        raise BadDocument(f"{shortened(text)!r} does not match --time-format") from None
    return round(1000 * moment.replace(tzinfo=moment.tzinfo or UTC).timestamp())
