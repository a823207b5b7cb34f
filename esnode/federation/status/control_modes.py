"""Each node's control modes, as gossip carries them and as the cluster's status shows them.

A node sends one letter for each controller, so that the modes take eight bytes of its state.
"""

from collections.abc import Iterator, Mapping

from esnode.base.inputs.errors import shortened_list

_KEYS = (
    "power_control",
    "control_thermal",
    "control_preemption",
    "control_sharing",
    "control_migration",
    "control_scheduler",
    "enforcement_mode",
)
"""In the order of the letters on the wire. Only append."""
_LETTERS = {"enforce": "e", "observe": "o", "monitor": "o", "off": "x"}
_MODES = {"e": "enforce", "o": "observe", "x": "off"}
_NAMES_MAX = 4


def encode_modes(config: object) -> str:
    """Return the letters of the modes in a `Config`, whose module this one may not import."""
    return "".join(_LETTERS[getattr(config, key)] for key in _KEYS)


def decode_modes(letters: str) -> dict[str, str] | None:
    """Return the modes by setting; None if the node has sent none."""
    pairs = zip(_KEYS, letters, strict=False)  # another release may know more controllers
    return {key: _MODES[letter] for key, letter in pairs if letter in _MODES} or None


def differences(modes_by_node: Mapping[str, Mapping[str, str]]) -> Iterator[str]:
    """Name each group of nodes whose modes are not those that most nodes have.

    `power_control` is left out: a rack's own alerts cover a node that does not enforce its budget.
    """
    nodes_by_modes: dict[tuple[tuple[str, str], ...], list[str]] = {}
    for name, all_modes in sorted(modes_by_node.items()):
        compared = tuple(item for item in all_modes.items() if item[0] != "power_control")
        nodes_by_modes.setdefault(compared, []).append(name)
    groups = sorted(nodes_by_modes.items(), key=lambda group: -len(group[1]))
    for modes, names in groups[1:]:
        usual, usual_names = dict(groups[0][0]), groups[0][1]
        differing = [(key, mode) for key, mode in modes if usual.get(key, mode) != mode]
        if not differing:
            continue
        is_whole = len(differing) == len(modes) and len(set(dict(modes).values())) == 1
        settings = [("control_mode", modes[0][1])] if is_whole else differing
        yield (
            f"{', '.join(f'{key} is {mode}' for key, mode in settings)} on "
            f"{shortened_list(names, _NAMES_MAX)}, but not on "
            f"{shortened_list(usual_names, _NAMES_MAX)}"
        )
