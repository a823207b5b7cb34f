"""Reads the rack names of a site file. `esnode power site plan` validates the rest."""

import re
from collections.abc import Callable

import yaml


def _racks(text: str, path: str) -> list[str]:
    text = text.removeprefix("\ufeff")
    starts_as_yaml = re.match(r"""(\s*#.*\n)*\s*(---|\{|[\w"'.-]+ *:)""", text)
    if starts_as_yaml and not path.lower().endswith(".toml"):
        document = yaml.load(str(text).expandtabs(), yaml.BaseLoader)  # keeps a rack `01` as text
    else:
        import tomllib

        document = tomllib.loads(text)
    sections = (one for key, one in document.items() if key.lower() in ("rack", "racks"))
    return [name.strip().lower().removeprefix("rack:") for one in sections for name in one]


class FilterModule:
    """The name under which Ansible looks for filters."""

    def filters(self) -> dict[str, Callable[[str, str], list[str]]]:
        """Return the filters by name."""
        return {"esnode_site_racks": _racks}
