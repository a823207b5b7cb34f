"""Parses a profile. Errors and warnings name the line, the field and the cause.

A field's *path* looks like `policies[0].action.type`. Its *section* is the path without the list
indices.
"""

import difflib
import re
from collections.abc import Callable
from functools import partial
from typing import Any, get_args

import msgspec
import yaml

from esnode.base.inputs.documents import parse_yaml
from esnode.base.inputs.errors import BadDocument, BadValue, first_errors, shortened
from esnode.base.inputs.limits import check_size
from esnode.base.inputs.quantities import (
    parse_bytes,
    parse_count,
    parse_ratio,
    parse_seconds,
    parse_watts,
)
from esnode.base.inputs.scalars import scalar_text
from esnode.control.policy import model, schema
from esnode.control.policy.conditions import (
    PERCENTAGES,
    Condition,
    Target,
    parse_amount,
    parse_condition,
)
from esnode.control.policy.selectors import parse_indices

PROFILE_BYTES_MAX = 32 * 1024
WINDOW_SECONDS = 30.0
"""The default of `window` in `optimize_power`."""
GRACE_SECONDS = 30.0
"""The default of `grace_period_seconds` in `kill_process`."""
_SECTIONS: dict[str, type[msgspec.Struct]] = {
    "": schema.EfficiencyProfile,
    "metadata": schema.Metadata,
    "selectors": schema.Selectors,
    "policies": schema.Policy,
    "policies.action": schema.Action,
    "policies.action.parameters": schema.Parameters,
}
"""The structure that defines the keys of each section. "" is the top level."""
_CHOICES = {
    "policies.target": tuple(Target),
    "policies.severity": ("info", "warning", "critical"),
    "policies.action.type": get_args(schema.ActionType),
}
"""The allowed values of the fields that are enumerations."""
_ALIASES = dict.fromkeys(
    ("failure_risk", "failure_risk_score", "gpu_failure_risk"), Target.FAILURE_RISK.value
)
"""Other accepted names of a target."""
_VERBATIM = (
    "metadata.name",
    "policies.name",
    *(f"selectors.{name}" for name in schema.Selectors.__struct_encode_fields__),
)
"""The fields that are read as written, without YAML's conversion to numbers and booleans."""
_RESTRICTING_WORDS = frozenset(
    """
    enable enabled disable disabled active inactive suspend suspended pause paused skip state
    status dry dryrun mode enforce enforcement observe selector selectors select match filter
    scope only include exclude except unless if when where and applies gpu gpus device devices
    node nodes host hosts rack racks job jobs user users namespace namespaces pod pods partition
    duration delay after until expires schedule hours days cooldown min max
    """.split()  # noqa: SIM905
)
"""An unknown field with one of these words was meant to restrict a rule."""
_DEFAULT_SWITCHES = {"enabled": True, "disabled": False, "dry_run": False, "dryRun": False}
"""Unknown fields that, with this value, ask for what happens anyway."""


class _FieldError(Exception):
    """Arguments: the field's path and the cause."""


def parse_profile(text: str) -> model.Profile:
    """Parse YAML or JSON. Raises `BadDocument`."""
    check_size(len(text.encode(errors="replace")), PROFILE_BYTES_MAX)
    # YAML would read an unquoted `> 80` as a block scalar, and `!= 0` as a tag.
    if unquoted := re.search(r"(?m)^[ -]*condition: *((>|!=)[= ]*[0-9][^#\n]*)", text):
        line = text.count("\n", 0, unquoted.start()) + 1
        raise BadDocument(f'line {line}: quote the condition: "{shortened(unquoted[1].strip())}"')
    document = parse_yaml(text, verbatim=_VERBATIM, aliases=True)
    if not isinstance(document, dict):
        raise BadDocument("line 1: expected a profile with apiVersion, kind, metadata and policies")
    try:
        return _ProfileBuilder(text).build(document)
    except _FieldError as error:
        raise BadDocument(_locate(_syntax_tree(text), *error.args)) from None


class _ProfileBuilder:
    """Converts a document and collects warnings."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._warnings: list[tuple[str, str]] = []
        """The path and the cause of each warning."""

    def build(self, document: object) -> model.Profile:
        try:
            raw = msgspec.convert(self._normalize(document, ""), schema.EfficiencyProfile)
        except msgspec.ValidationError as error:
            cause, _, path = str(error).partition(" - at `$.")
            raise _FieldError(path.rstrip("`"), shortened(cause, 120)) from None
        if raw.kind != "EfficiencyProfile":
            self._warnings.append(("kind", "expected EfficiencyProfile"))
        name = _parse("metadata.name", raw.metadata.name, _name)
        rules: dict[str, model.Rule] = {}
        for index, policy in enumerate(raw.policies):
            if policy.name in rules:
                raise _FieldError(f"policies[{index}].name", "is used twice; rename one policy")
            rules[policy.name] = self._rule(name, policy, f"policies[{index}]")
        tree = _syntax_tree(self._text) if self._warnings else None
        return model.Profile(
            name=name,
            version=str(raw.metadata.version),
            match_tags=_matchers(raw.selectors.match_tags, raw.selectors.camel_tags),
            match_labels=_matchers(raw.selectors.match_labels, raw.selectors.camel_labels),
            rules=tuple(rules.values()),
            warnings=tuple(first_errors(_locate(tree, *warning) for warning in self._warnings)),
        )

    def _normalize(self, value: object, path: str) -> object:
        """Turn scalars into text, so that quantities keep their spelling, and check key names.

        `path` locates `value`, for example ``policies[0].action``. In a known section, keys that
        are unknown or have a null value are dropped.
        """
        # The section is the path without its list indices.
        section = re.sub(r"\[\d+\]", "", path)
        if isinstance(value, list):
            return [self._normalize(item, f"{path}[{index}]") for index, item in enumerate(value)]
        if isinstance(value, dict):
            paths = {key: f"{path}.{_unicode(key, path)}".lstrip(".") for key in value}
            return {
                key: self._normalize(item, paths[key])
                for key, item in value.items()
                if section not in _SECTIONS
                or (self._is_known(section, key, item, paths[key]) and item is not None)
            }
        text = scalar_text(value)
        if text is not None and section in _CHOICES:
            return _parse(path, text, partial(_choice, _CHOICES[section]))

        # None and the empty text are returned unchanged.
        return text and _unicode(text, path)

    def _is_known(self, section: str, key: str, value: object, path: str) -> bool:
        """Whether the section defines the key. For an unknown key, add a warning or raise an error.

        Unknown keys are ignored, as in esnode-core, unless that would likely widen a rule.
        """
        known = _SECTIONS[section].__struct_encode_fields__
        if key in known:
            return True
        spelling = "duration" if key == "for" else key.lower()
        meant = difflib.get_close_matches(spelling, known, n=1, cutoff=0.8)
        if meant or section == "selectors":
            raise _FieldError(path, f"unknown field; did you mean {(meant or known)[0]}?")
        if key in ("duration", "selectors", *schema.Selectors.__struct_encode_fields__):
            raise _FieldError(path, "is not allowed at this level; check the indentation")
        if key[:1].isdigit():
            raise _FieldError(path, "a field name cannot be a number; check the value before it")
        if _restricts(section, key, value):
            raise _FieldError(
                path,
                "is not supported, and ignoring it could widen the policy. Restrict a profile with "
                "`selectors` and `duration`, disable a policy by removing it, and preview with "
                "`esnode policy plan`",
            )
        self._warnings.append((path, "unknown field, ignored"))
        return False

    def _rule(self, profile: str, policy: schema.Policy, path: str) -> model.Rule:
        parameters = _Parameters(policy.action, f"{path}.action")
        action = _action(policy.action.type, parameters)
        for unused, _ in parameters.remaining.values():
            self._warnings.append((unused, f"has no effect on this {policy.action.type} action"))
        is_limit = isinstance(action, model.ThrottlePower | model.LockClock)
        is_unconditional = policy.condition is None and (
            isinstance(action, model.OptimizePower) or (is_limit and policy.target is None)
        )
        return model.Rule(
            profile=profile,
            name=_parse(f"{path}.name", policy.name, _name),
            condition=None if is_unconditional else self._condition(policy, path),
            duration_seconds=_parse(f"{path}.duration", policy.duration or "0", parse_seconds),
            severity=policy.severity,
            action=action,
        )

    def _condition(self, policy: schema.Policy, path: str) -> Condition:
        target = policy.target
        hysteresis = None
        if target is None or policy.condition is None:
            raise _FieldError(path, "needs both `target` and `condition`")
        if policy.hysteresis is not None:
            amount = partial(parse_amount, target)
            hysteresis = _parse(f"{path}.hysteresis", policy.hysteresis, amount)
        parse = partial(parse_condition, target, hysteresis=hysteresis)
        condition = _parse(f"{path}.condition", policy.condition, parse)
        if target in PERCENTAGES and 0 < condition.threshold < 1 and "%" not in policy.condition:
            self._warnings.append((f"{path}.condition", f"{target} is 0 to 100, not 0 to 1"))
        return condition


def _restricts(section: str, key: str, value: object) -> bool:
    """Whether an unknown field looks like a switch, a selector or a time restriction."""
    if value is None or _DEFAULT_SWITCHES.get(key) is value:
        return False
    if isinstance(value, bool) or key in _DEFAULT_SWITCHES:
        return True
    # Split both snake_case and camelCase into words.
    words = re.findall("[a-z]+", re.sub("(?<=[a-z])(?=[A-Z])", " ", key).lower())
    return section != "metadata" and not _RESTRICTING_WORDS.isdisjoint(words)


class _Parameters:
    """An action's parameters, from beside `type` and from `parameters`."""

    def __init__(self, action: schema.Action, path: str) -> None:
        self._path = path
        self.remaining: dict[str, tuple[str, object]] = {}
        """The path and the value of each parameter that has not been taken yet."""
        for prefix, holder in ((path, action), (f"{path}.parameters", action.parameters)):
            for key in schema.Parameters.__struct_fields__:
                name = "limit_watts" if key == "limit" else key
                if (value := getattr(holder, key)) is None:
                    continue
                if name in self.remaining:
                    raise _FieldError(f"{prefix}.{key}", f"{name} is given twice; keep one")
                self.remaining[name] = (f"{prefix}.{key}", value)

    def take[T](self, name: str, parse: Callable[[str], T], default: T | None = None) -> T:
        """Parse and remove a parameter. Without a default, it is required."""
        if name in self.remaining:
            return _parse(*self.remaining.pop(name), parse)
        if default is None:
            other = " (a fixed limit) or `step_watts`" if name == "limit_watts" else ""
            raise _FieldError(self._path, f"needs the parameter `{name}`{other}")
        return default


def _action(kind: schema.ActionType, parameters: _Parameters) -> model.Action:
    take = parameters.take
    given = parameters.remaining
    match kind:
        case "throttle_power" if "step_watts" in given:
            floor = take("min_watts" if "min_watts" in given else "limit_watts", _watts, 0)
            return model.ThrottlePower(floor_watts=floor, step_watts=take("step_watts", _watts))
        case "throttle_power":
            return model.ThrottlePower(floor_watts=take("limit_watts", _watts))
        case "lock_clock":
            return model.LockClock(megahertz=take("frequency_mhz", _megahertz))
        case "alert":
            return model.Alert(message=take("message", str, ""), channel=take("channel", str, ""))
        case "migrate" | "migrate_pod":
            return model.Migrate(node_condition=take("node_condition", str, ""))
        case "kill_process":
            grace = take("grace_period_seconds", partial(_seconds, 0, "s"), GRACE_SECONDS)
            return model.KillProcess(grace_seconds=grace)
        case "optimize_power":
            return model.OptimizePower(
                max_slowdown_ratio=take("max_slowdown", parse_slowdown),
                window_seconds=take("window", partial(_seconds, 1, ""), WINDOW_SECONDS),
                floor_watts=take("min_watts", _watts, 0),
            )


def parse_slowdown(text: str) -> float:
    """Parse a slowdown allowance. Raises `BadValue`."""
    return _within(float(parse_ratio(text)), 0, 0.5, "0% and 50%; write e.g. 5%")


def _watts(text: str) -> int:
    return int(_within(float(parse_watts(text)), 1, 10_000, "1 W and 10 kW"))


def _megahertz(text: str) -> int:
    count = parse_count(text.lower().removesuffix("mhz"))
    return int(_within(count, 100, 10_000, "100 and 10000 MHz"))


def _seconds(lowest: int, bare_unit: str, text: str) -> float:
    """Parse a duration from `lowest` seconds to 1 h. `bare_unit` is the unit of a plain number."""
    return _within(parse_seconds(text, bare_unit=bare_unit), lowest, 3600, f"{lowest}s and 1h")


def _within(value: float, lowest: float, highest: float, bounds: str) -> float:
    if not lowest <= value <= highest:
        raise BadValue(f"must be between {bounds}")
    return value


def _name(text: str) -> str:
    if not text.strip() or not text.isprintable():
        raise BadValue("must be one line of printable text")
    return text


def _unicode(text: str, path: str) -> str:
    """Return the text unless it has a surrogate, which cannot be encoded as UTF-8."""
    if re.search("[\ud800-\udfff]", text):
        raise _FieldError(path, "contains an invalid Unicode escape")
    return text


def _choice(choices: tuple[str, ...], text: str) -> str:
    folded = text.strip().lower().replace("-", "_")
    if (choice := _ALIASES.get(folded, folded)) not in choices:
        raise BadValue(f"is not one of {', '.join(choices)}")
    return choice


def _matchers(snake_case: schema.Matchers, camel_case: schema.Matchers) -> dict[str, str]:
    """Return a selector from whichever spelling was used, such as `match_tags` or `matchTags`."""
    if snake_case and camel_case:
        raise _FieldError("selectors", "has both spellings of the same selector; keep one")
    matchers = {key: str(value) for key, value in (snake_case or camel_case).items()}
    if "vram_size" in matchers:
        _parse("selectors.vram_size", matchers["vram_size"], parse_bytes)
    # A glob pattern is not a list of indices, and is not checked.
    if "gpu_index" in matchers and not re.search(r"[*?[]", matchers["gpu_index"]):
        _parse("selectors.gpu_index", matchers["gpu_index"], parse_indices)
    return matchers


def _parse[T](path: str, value: object, parse: Callable[[str], T]) -> T:
    """Parse a field's value, and add the field's path to any error."""
    try:
        return parse(str(value))
    except BadValue as error:
        raise _FieldError(path, f"{shortened(str(value))!r} {error}") from None


def _syntax_tree(text: str) -> yaml.Node | None:
    """Return the YAML nodes of the text, which carry the line numbers; None if that fails."""
    try:  # JSON may be indented with tabs
        roots = yaml.compose_all(text.replace("\t", " "), yaml.SafeLoader)
        return next((root for root in roots if root.value), None)
    except yaml.YAMLError:
        return None


def _locate(node: Any, path: str, cause: str) -> str:
    """Prefix a message with the line of the field, or else of its closest parent."""
    line = 0
    for part in re.findall(r"[^.\[\]]+", path):
        children = {}
        if isinstance(node, yaml.MappingNode):
            children = {key.value: (key, value) for key, value in node.value}
        elif isinstance(node, yaml.SequenceNode):
            children = {str(index): (item, item) for index, item in enumerate(node.value)}
        if part not in children:
            break
        start, node = children[part]
        line = start.start_mark.line
    return f"line {line + 1}: {shortened(path, 100) or 'profile'}: {cause}"
