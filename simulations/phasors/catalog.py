"""PDUs and servers from which to generate sites.

Each entry names its source, and what had to be assumed. "NetBox" is the NetBox community's device
type library, which lists plugs and the lines of outlets, but no breakers. An assumed bank has the
largest breaker that APC's FAQ FA319189 allows: 20 A in North America, and 16 A in Europe.
"""

from dataclasses import dataclass

from simulations.phasors.wiring import DELTA, WYE, Bank, Busway, Connection, Feed, rotated

_BANK_RATING = "the banks' rating"
_BANKS = "the banks' rating, and one bank for each group of outlets"


@dataclass(frozen=True, slots=True, kw_only=True)
class PduModel:
    """The input and the banks of a rack PDU."""

    name: str
    volts: float
    """The nominal voltage between two lines of its busway."""
    rating_amperes: float
    """The rating of its plug, and so of the breaker before it."""
    has_neutral: bool
    line_count: int = 3
    banks: tuple[Bank, ...]
    source: str
    assumed: str = ""

    def feed(self, name: str, busway: Busway, rotation: int = 0) -> Feed:
        """Attach such a PDU to a busway, with its phases rotated by so many steps."""
        return Feed(
            name=name,
            busway=busway,
            rating_amperes=self.rating_amperes,
            has_neutral=self.has_neutral,
            banks=self.banks,
            taps=rotated(rotation)[: self.line_count],
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerModel:
    """The power supplies of a server."""

    name: str
    cord_count: int
    needed_count: int
    """How many supplies must work at full load."""
    max_watts: float
    source: str = ""
    """Empty for a generic server, whose figures are assumed."""


def _banks(rating_amperes: float, *connections: Connection) -> tuple[Bank, ...]:
    return tuple(Bank(connection=one, rating_amperes=rating_amperes) for one in connections)


_PAIRED_WYE = tuple(connection for connection in WYE for _ in range(2))

_PDUS = (
    PduModel(
        name="APC AP8868",
        volts=208,
        rating_amperes=50,
        has_neutral=False,
        banks=_banks(20, *DELTA),
        source="APC FAQ FA156194",
    ),
    PduModel(
        name="APC AP8641",
        volts=208,
        rating_amperes=30,
        has_neutral=False,
        line_count=2,
        banks=_banks(20, DELTA[0], DELTA[0]),
        source="snmpsim-data's walk apc-8641: 24 A continuous, 201 V, two banks of 20 A",
        assumed="that 201 V lie between two lines, although the PDU reports L1 to neutral",
    ),
    PduModel(
        name="APC AP8886",
        volts=400,
        rating_amperes=32,
        has_neutral=True,
        banks=_banks(16, *_PAIRED_WYE),
        source="NetBox: 230 V outlets, 22 kW at 32 A",
        assumed="six banks, as three of 16 A could not carry 22 kW; their order and rating",
    ),
    PduModel(
        name="APC AP8886 at 415 V",
        volts=415,
        rating_amperes=30,
        has_neutral=True,
        banks=_banks(20, *_PAIRED_WYE),
        source="NetBox: 17.3 kW at 24 A continuous, which implies 415 V",
        assumed="six banks, as three of 20 A could not carry 17.3 kW; their order and rating",
    ),
    PduModel(
        name="Raritan PX3-5724V",
        volts=208,
        rating_amperes=30,
        has_neutral=False,
        banks=_banks(20, *DELTA),
        source="NetBox: 208 V, 8.6 kVA, an L15-30P plug, three groups of outlets",
        assumed=_BANKS,
    ),
    PduModel(
        name="Raritan PX3-5730-V2",
        volts=400,
        rating_amperes=32,
        has_neutral=True,
        banks=_banks(16, *WYE, *WYE),
        source="NetBox: an IEC 60309 3P+N+E 6h plug, six groups of outlets",
        assumed=f"the plug's rating, {_BANKS}",
    ),
    PduModel(
        name="Server Technology C2S42CE-YCMFAM00",
        volts=208,
        rating_amperes=30,
        has_neutral=True,
        banks=_banks(20, *DELTA),
        source="LibreNMS's walk sentry4: 208 V, 30 A, an L21-30P plug, three banks between lines",
        assumed=_BANK_RATING,
    ),
    PduModel(
        name="Server Technology C3WG36RL-DQJE2NT2",
        volts=208,
        rating_amperes=60,
        has_neutral=False,
        banks=_banks(20, *DELTA, *DELTA),
        source="NetBox: 208 V, 60 A, a plug without neutral, six groups of outlets",
        assumed=_BANKS,
    ),
    PduModel(
        name="Server Technology C2WG24SN-4PJN5D",
        volts=400,
        rating_amperes=32,
        has_neutral=True,
        banks=_banks(16, *_PAIRED_WYE),
        source="NetBox: 230/400 V, 32 A, two groups of outlets on each line",
        assumed=_BANKS,
    ),
)

_SERVERS = (
    ServerModel(name="workstation", cord_count=1, needed_count=1, max_watts=1200),
    ServerModel(name="1+1 server", cord_count=2, needed_count=1, max_watts=2000),
    ServerModel(name="2+1 server", cord_count=3, needed_count=2, max_watts=3200),
    ServerModel(name="2+2 server", cord_count=4, needed_count=2, max_watts=4000),
    ServerModel(name="4+1 server", cord_count=5, needed_count=4, max_watts=6000),
    ServerModel(name="3+3 server", cord_count=6, needed_count=3, max_watts=6500),
    ServerModel(
        name="NVIDIA DGX H100",
        cord_count=6,
        needed_count=4,
        max_watts=10_200,
        source="NVIDIA's DGX SuperPOD Data Center Design, as quoted by others",
    ),
)

PDUS = {model.name: model for model in _PDUS}
SERVERS = {model.name: model for model in _SERVERS}
