"""Metadata and value types of configuration keys."""

from collections.abc import Callable
from dataclasses import field
from typing import Any

from cluster.base.structs import dataclass
from esnode.config import values

Parser = Callable[[object], object]


@dataclass(frozen=True, slots=True, kw_only=True)
class Key:
    """Metadata of a configuration key."""

    name: str
    """As in the file; ``orchestrator.token`` is `token` in the table `[orchestrator]`."""
    parse: Parser
    metavar: str
    help: str
    default: object
    file_aliases: tuple[tuple[str, Parser], ...] = ()
    """Legacy esnode-core names, each with its own parser."""
    environment_aliases: tuple[str, ...] = ()
    flag_aliases: tuple[str, ...] = ()
    is_secret: bool = False
    is_reloadable: bool = False
    """Whether SIGHUP applies it; the others need a restart."""
    is_dormant: bool = False
    """Accepted and validated for esnode-core compatibility, but has no effect."""

    @property
    def attribute(self) -> str:
        """The field of `Config`."""
        return self.name.replace(".", "_")

    @property
    def flag(self) -> str:
        """The command-line option."""
        return "--" + self.attribute.replace("_", "-")

    @property
    def environment(self) -> str:
        """The environment variable."""
        return "ESNODE_" + self.attribute.upper()


def key(default: object, kind: tuple[str, Parser], text: str, **more: Any) -> Any:
    """Declare a `Config` field. Returns Any so that the field's annotation sets its type.

    `kind` is (placeholder in the help, parser), like the constants below. `text` is the help, and
    `more` sets further fields of `Key`.
    """
    metavar, parse = kind
    about = {"parse": parse, "metavar": metavar, "help": text, **more}
    return field(default=default, repr=not more.get("is_secret"), metadata={"key": about})


BOOLEAN = ("true|false", values.parse_boolean)
INTERVAL = ("DURATION", values.parse_interval_seconds)
TEXT = ("TEXT", values.parse_text)
OPTIONAL_TEXT = ("TEXT", values.parse_optional_text)
PATH = ("PATH", values.parse_text)
COUNT = ("N", values.parse_count)
POSITIVE = ("NUMBER", values.parse_positive)
RATIO = ("RATIO", values.parse_ratio)
ADDRESS = ("HOST:PORT", values.parse_address)
URLS = ("URL[,URL]", values.list_of(values.parse_url))
WATTS = ("WATTS", values.parse_watts)
GIBIBYTES = ("SIZE", values.size_in(1024**3))
GPU_LIST = ("LIST", values.parse_gpu_list)
MODE = ("enforce|observe|off", values.one_of("enforce", "observe", "off"))

ALIAS_SETS = ("esnode-core", "dcgm", "node")
