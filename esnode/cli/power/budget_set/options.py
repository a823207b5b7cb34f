"""Parses the options of `esnode power budget set`. Nothing here contacts an agent."""

from typing import Literal

from esnode.cli.power.client import watts_option
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.power.budgets.breakers import Breaker, read_breaker


def breaker_option(watts: str | None, options: tuple[str | None, ...]) -> Breaker | None:
    """Parse --breaker, --volts, --phases and the factors. With WATTS, all may be left out."""
    amps, volts, phases, *factors = options
    if watts is not None and all(option is None for option in options):
        return None
    if amps is None or volts is None or phases is None:
        fail(
            "pass either WATTS, or --breaker with --volts and --phases, or both, e.g. `48kW` or "
            "`--breaker 60A --volts 208 --phases 3`",
            code=EXIT_USAGE,
        )
    return read_breaker(amps, volts, int(phases), *factors)


def peak_option(text: str | None) -> int | Literal["breaker"] | None:
    """Parse --peak."""
    if text is None:
        return None
    return "breaker" if text.lower() == "breaker" else watts_option("--peak", text)


def fallback_option(text: str | None) -> int | Literal["none"] | None:
    """Parse --fallback."""
    if text is None:
        return None
    return "none" if text.strip().lower() == "none" else watts_option("--fallback", text)
