"""Parsers for configuration values.

Each accepts text (from a flag or the environment) or a TOML value. On failure it raises `BadValue`
with a sentence fragment, which the caller prefixes with the key and value.
"""

import math
import re
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from typing import NamedTuple
from urllib.parse import urlsplit

from esnode.base.inputs import quantities
from esnode.base.inputs.documents import unique_keys
from esnode.base.inputs.errors import BadDocument, BadValue, shortened

MINIMUM_INTERVAL_SECONDS = 0.1
"""Shorter intervals are usually mistakes (an exporter read ``3`` as 3 ms and used 131 % of a core:
NVIDIA/dcgm-exporter#311).
"""
MAXIMUM_INTERVAL_SECONDS = 3600.0
"""Longer intervals miss events and let most counters wrap."""

MASK = "********"
"""Shown in place of a secret."""

_TRUE = frozenset({"true", "yes", "on", "1"})
_FALSE = frozenset({"false", "no", "off", "0"})


def each_key_once(pairs: Sequence[tuple[str, object]]) -> dict[str, object]:
    """Build a mapping; raise `BadValue` for a duplicate key."""
    try:
        return unique_keys(pairs)
    except BadDocument as error:
        raise BadValue(f"has a {error}") from None


class Address(NamedTuple):
    """A listen address: host (name, IPv4 or IPv6 without brackets) and TCP port."""

    host: str
    port: int

    def __str__(self) -> str:
        """Format as ``0.0.0.0:9100`` or ``[::1]:9100``."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_text(value: object) -> str:
    """Parse a non-empty string without NUL characters."""
    if not isinstance(value, str):
        raise BadValue(f"is {_kind_of(value)}, not text")
    if not value.strip():
        raise BadValue("is empty")
    if "\0" in value:
        raise BadValue("contains a NUL character")
    return value.strip()


def parse_optional_text(value: object) -> str | None:
    """Parse a string; return None if it is blank."""
    return None if isinstance(value, str) and not value.strip() else parse_text(value)


def parse_gpu_list(value: object) -> str:
    """Normalize a GPU selection to comma-separated text, expanding ranges such as ``0-3``."""
    items = value if isinstance(value, list) else [value]
    text = ",".join(str(item) if type(item) is int else parse_text(item) for item in items)
    # Join ranges written as "0 - 3", also with an en dash.
    text = re.sub(r" ?[-\u2013] ?", "-", " ".join(text.split()))
    entries: list[str] = []
    # Entries are separated by spaces, commas or semicolons. Quotes and brackets are ignored.
    for entry in re.findall(r"""[^ ,;"'\[\]]+""", text):
        if span := re.fullmatch(r"([0-9]{1,3})-([0-9]{1,3})", entry):
            first, last = span.groups()
            if int(first) > int(last):
                raise BadValue(f"has a descending range; write {last}-{first}")
            entries += map(str, range(int(first), int(last) + 1))
        else:
            entries.append(entry)
        if len(entries) > 1000:
            raise BadValue("selects more than 1000 GPUs")
    if not entries:
        raise BadValue("selects no GPU; write all, none, 0,1 or 0-3")
    return ",".join(entries)


def parse_glob(value: object) -> str:
    """Parse a shell pattern. Reject regular expressions, which would silently match nothing."""
    text = parse_text(value)
    # Signs of a regular expression: ^ at the start, $ at the end, |, parentheses, .* or .+
    if re.search(r"^\^|\$$|[|()]|\.[*+]", text):
        raise BadValue(
            "looks like a regular expression; write shell patterns such as veth*,cali* "
            "(and [.] for a dot before *)"
        )
    return text.rstrip("/") or "/"


def parse_boolean(value: object) -> bool:
    """Parse true/false, yes/no, on/off or 1/0."""
    if isinstance(value, bool):
        return value
    word = str(value).strip().lower() if isinstance(value, str | int) else ""
    if word in _TRUE:
        return True
    if word in _FALSE:
        return False
    raise BadValue("is not a boolean; write true or false")


def parse_duration_seconds(value: object) -> float:
    """Parse a duration. A unit is required because some tools read 3 as 3 ms."""
    if not isinstance(value, str) and value != 0:
        raise BadValue('has no unit; write it as text with one, e.g. "5s", "250ms", "2m"')
    return quantities.parse_seconds(value)


def parse_watts(value: object) -> float:
    """Parse a positive power value into watts."""
    return parse_positive(float(quantities.parse_watts(value)))


def size_in(unit_bytes: int, suffix: str = "") -> Callable[[object], int]:
    """Return a parser for a key that names its unit. Other units are converted and rounded up."""

    def parse(value: object) -> int:
        size = value.strip().removesuffix(suffix) if isinstance(value, str) else value
        size_bytes = quantities.parse_bytes(size, bare_unit_bytes=unit_bytes)
        # Negating twice makes the floor division round up.
        return parse_count(-(-size_bytes // unit_bytes))

    return parse


def format_duration(seconds: float) -> str:
    """Format a duration so that it parses back to the same value."""
    return format(Decimal(repr(seconds)), "f").removesuffix(".0") + "s"


def parse_interval_seconds(value: object) -> float:
    """Parse a duration between 100 ms and 1 h."""
    return _within_limits(parse_duration_seconds(value))


def _within_limits(seconds: float) -> float:
    if seconds < MINIMUM_INTERVAL_SECONDS:
        raise BadValue("is below the minimum of 100ms")
    if seconds > MAXIMUM_INTERVAL_SECONDS:
        raise BadValue("is above the limit of 1h")
    return seconds


def parse_plain_seconds(value: object) -> float:
    """Parse the legacy ``scrape_interval_seconds``: a number of seconds or a duration."""
    return _within_limits(quantities.parse_seconds(value, bare_unit="s"))


def parse_number(value: object) -> float:
    """Parse a finite number."""
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise BadValue(f"is {_kind_of(value)}, not a number")
    try:
        number = float(value)
    except ValueError:
        hint = "; use a decimal point and no commas" if "," in str(value) else ""
        raise BadValue(f"is not a number{hint}") from None
    except OverflowError:  # an integer of more than 308 digits
        raise BadValue("is not a finite number") from None
    if not math.isfinite(number):
        raise BadValue("is not a finite number")
    return number


def parse_positive(value: object) -> float:
    """Parse a positive number."""
    number = parse_number(value)
    if number <= 0:
        raise BadValue("must be above 0")
    return number


def parse_not_negative(value: object) -> float:
    """Parse a non-negative number."""
    number = parse_number(value)
    if number < 0:
        raise BadValue("must not be below 0")
    return number


def parse_ratio(value: object) -> float:
    """Parse a ratio from 0 to 1."""
    number = float(quantities.parse_ratio(value))
    if not 0 <= number <= 1:
        raise BadValue("must lie between 0 and 1 (0.8 is 80%)")
    return number


def parse_efficiency(value: object) -> float:
    """Parse the efficiency of a power supply."""
    number = float(quantities.parse_ratio(value))
    if not 0.5 <= number <= 1:
        raise BadValue("must lie between 0.5 and 1 (0.96 is 96%)")
    return number


def parse_count(value: object) -> int:
    """Parse a non-negative integer."""
    count = quantities.parse_count(value)
    if count >= 2**63:
        raise BadValue("is too large")
    return count


def parse_address(value: object) -> Address:
    """Parse ``HOST:PORT``, ``[IPv6]:PORT`` or ``:PORT`` (all interfaces)."""
    text = parse_text(value)
    if "://" in text:
        raise BadValue("is a URL; write only HOST:PORT, e.g. 127.0.0.1:9100")
    host, colon, port_text = text.rpartition(":")
    if not colon or not port_text.isascii() or not port_text.isdigit():
        raise BadValue("is not an address; write HOST:PORT, e.g. 127.0.0.1:9100 or [::1]:9100")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise BadValue("is an IPv6 address without brackets; write [::1]:9100")
    if not re.fullmatch(r"[A-Za-z0-9._:%-]*", host):
        raise BadValue("has invalid characters in the host name; write e.g. 127.0.0.1:9100")
    # The length is checked first, because `int` refuses a very long string of digits.
    port_digits = port_text.lstrip("0") or "0"
    if len(port_digits) > 5 or int(port_digits) > 65535:
        raise BadValue("has a port above 65535")
    return Address(host or "0.0.0.0", int(port_digits))


def parse_url(value: object) -> str:
    """Parse an HTTP or HTTPS URL."""
    text = parse_text(value)
    try:
        parts = urlsplit(text)
        host = parts.hostname
        _ = parts.port
    except ValueError:
        host = None
    if host is None or parts.scheme not in ("http", "https"):
        raise BadValue("is not an http or https URL, e.g. http://127.0.0.1:8000/metrics")
    return text


def parse_rack(value: object) -> str:
    """Parse a rack name."""
    from cluster.base import ids
    from cluster.base.errors import Malformed
    from esnode.base.inputs.names import fold_name

    try:
        return ids.parse_rack(fold_name(str(value).strip()).removeprefix("rack:"))
    except Malformed:
        raise BadValue("is not a rack name, such as r01") from None


def parse_pci_address(value: object) -> str:
    """Parse a PCI address as lspci or nvidia-smi prints it; return the kernel's spelling."""
    text = str(value).strip().lower()
    # [DOMAIN:]BUS:DEVICE.FUNCTION. nvidia-smi prints the domain with eight digits.
    match = re.fullmatch(r"(?:([0-9a-f]{4,8}):)?([0-9a-f]{2}:[0-9a-f]{2}\.[0-7])", text)
    if match is None:
        raise BadValue("is not a PCI address, such as 0000:3b:00.0")
    return f"{int(match[1] or '0', 16):04x}:{match[2]}"


def list_of(parse_item: Callable[[object], str]) -> Callable[[object], tuple[str, ...]]:
    """Return a parser for a TOML list or comma-separated text."""

    def parse(value: object) -> tuple[str, ...]:
        if isinstance(value, str):
            items: list[object] = [item for item in value.split(",") if item.strip()]
        elif isinstance(value, list | tuple):
            items = list(value)
        else:
            raise BadValue(f'is {_kind_of(value)}, not a list; write e.g. ["a", "b"] or a,b')
        return tuple(_parse_list_item(parse_item, item, len(items)) for item in items)

    return parse


def _parse_list_item(parse_item: Callable[[object], str], item: object, count: int) -> str:
    try:
        return parse_item(item)
    except BadValue as error:
        if count == 1 and isinstance(item, str):
            raise
        shown = without_credentials(item) if isinstance(item, str) else item
        raise BadValue(f"contains {shortened(repr(shown))}, which {error}") from None


def without_credentials(text: str) -> str:
    """Mask the user and password of every URL in the text."""

    def mask(url: re.Match[str]) -> str:
        _, at_sign, address = url[0].rpartition("@")
        return f"://{MASK}@{address}" if at_sign else url[0]

    return re.sub(r"://[^\s,'\"]*", mask, text)


def one_of(*words: str) -> Callable[[object], str]:
    """Return a case-insensitive parser for the given choices."""

    def parse(value: object) -> str:
        word = parse_text(value).lower()
        if word not in words:
            raise BadValue(f"is not one of {', '.join(words)}")
        return word

    return parse


def whole_number_to(highest: int) -> Callable[[object], int]:
    """Return a parser for integers from 0 to `highest`."""

    def parse(value: object) -> int:
        number = parse_count(value)
        if number > highest:
            raise BadValue(f"must be a whole number from 0 to {highest}")
        return number

    return parse


def parse_pairs(value: object) -> tuple[tuple[str, str], ...]:
    """Parse a TOML table of strings or ``key=value,key=value``, sorted by key."""
    if isinstance(value, str):
        pairs = []
        for item in value.split(","):
            if not item.strip():
                continue
            name, equals, text = item.partition("=")
            if not equals or not name.strip():
                raise BadValue("is not a list of pairs; write e.g. env=prod,row=7")
            pairs.append((name.strip(), text.strip()))
        value = each_key_once(pairs)
    if not isinstance(value, Mapping):
        raise BadValue(f'is {_kind_of(value)}, not a table; write e.g. {{ env = "prod" }}')
    for name, text in value.items():
        if not isinstance(text, str):
            raise BadValue(f"has {_kind_of(text)} under {name!r}; tag values must be strings")
    return tuple(sorted((str(name), str(text)) for name, text in value.items()))


def parse_tables(value: object) -> tuple[Mapping[str, object], ...]:
    """Parse a TOML array of tables."""
    if not isinstance(value, list | tuple) or not all(isinstance(item, Mapping) for item in value):
        raise BadValue("is not an array of tables; write [[drivers]] sections")
    return tuple(dict(table) for table in value)


def _kind_of(value: object) -> str:
    match value:
        case bool():
            return "a boolean"
        case int() | float():
            return "a number"
        case str():
            return "text"
        case list() | tuple():
            return "a list"
        case Mapping():
            return "a table"
        case _:
            return f"a {type(value).__name__}"  # TOML's dates and times
