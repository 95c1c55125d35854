"""What a daemon answers, as `docs/openapi.json` describes it. Moments are aware datetimes in UTC."""

from collections.abc import Mapping
from dataclasses import dataclass, field, fields, is_dataclass
from datetime import datetime, timedelta, timezone
from typing import Any, Literal, Optional, TypeVar, Union, get_args, get_origin, get_type_hints

T = TypeVar("T")

State = Literal["waiting", "starting", "up", "backoff", "stopping", "stopped", "done", "parked"]
"""The state of a child."""

_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


@dataclass(frozen=True)
class Daemon:
    """Who answers."""

    woodward: str
    """Version."""
    pid: int
    host: str
    started: datetime
    trees: list[str]
    """Ids of its trees."""


@dataclass(frozen=True)
class Held:
    """A hold by a person."""

    by: str
    text: Optional[str] = None
    until: Optional[datetime] = None


@dataclass(frozen=True)
class Limit:
    """An account of restarts."""

    used: int
    intensity: int
    period: int
    """Seconds."""
    exhausted: Optional[str] = None
    """What giving up means."""


@dataclass(frozen=True)
class Failure:
    """A missed answer."""

    at: datetime
    text: str


@dataclass(frozen=True)
class Health:
    """The health of one generation."""

    good: int
    asked: int
    last_failure: Optional[Failure] = None
    starved: Optional[str] = None
    waits_for: Optional[str] = None
    failing: int = 0
    """Checks missed since the last successful one."""


@dataclass(frozen=True)
class Services:
    """How many services are up or have completed, out of those that are supposed to run."""

    up: int
    total: int


@dataclass(frozen=True)
class Row:
    """One supervisor or worker."""

    path: str
    kind: str
    """`supervisor`, `service`, `oneshot`, `unit` or `task`."""
    state: State
    since: datetime
    pid: Optional[int] = None
    generation: int = 0
    restarts: int = 0
    reason: Optional[str] = None
    """The last change in one clause."""
    held: Optional[Held] = None
    next: Optional[datetime] = None
    """When a back-off, a parking or a deadline of readiness ends."""
    exit: Optional[str] = None
    """How it ended last: `exit 1`, `SIGKILL`."""
    strategy: Optional[str] = None
    order: Optional[str] = None
    after: list[str] = field(default_factory=list)
    limit: Optional[Limit] = None
    waits_for: Optional[str] = None
    dropped_lines: int = 0
    status_text: Optional[str] = None
    """What the service says of itself."""
    health: Optional[Health] = None
    manual: bool = False
    condition: Optional[str] = None
    """`healthy`, `starting`, `degraded`, `failed`, `stopped` or `unknown`. None if the daemon is too old to report it."""
    condition_reason: Optional[str] = None
    """A sentence that explains the condition."""
    services: Optional[Services] = None
    """For a supervisor, the services below it."""

    @property
    def is_good(self) -> bool:
        """It is up, done, or a person is to start it."""
        return self.state in ("up", "done") or self.manual


@dataclass(frozen=True)
class Fact:
    """Something that happened."""

    seq: int
    at: datetime
    path: str
    kind: str
    """`started`, `ready`, `ended`, `restart`, `parked`, …"""
    text: str
    incident: int = 0
    generation: int = 0
    fields: dict[str, Any] = field(default_factory=dict)
    """Everything else of it, by name."""


@dataclass(frozen=True)
class Line:
    """One line of output of a child."""

    seq: int
    at: datetime
    path: str
    generation: int
    text: str
    stream: Optional[str] = None
    """`stdout` or `stderr`, where the tree keeps them apart."""


@dataclass(frozen=True)
class Step:
    """One fact of a chain of cause and effect."""

    after: int
    """Milliseconds from the cause."""
    who: str
    text: str
    fact: Fact


@dataclass(frozen=True)
class Why:
    """Why a child is as it is."""

    path: str
    answer: str
    """One sentence."""
    facts: list[Step]
    now: Optional[str] = None
    next: Optional[str] = None
    """What comes next."""
    lines: list[Line] = field(default_factory=list)
    """The last lines of the one that ended."""


@dataclass(frozen=True)
class Changed:
    """A key of the tree file that differs."""

    key: str
    effect: str
    """`now`, `next_start` or `restart`."""
    place: Optional[str] = None


@dataclass(frozen=True)
class PathForecast:
    """What an apply makes of one path."""

    path: str
    what: str
    """`stay`, `restart`, `start` or `stop`."""
    supervisor: bool = False
    changed: list[Changed] = field(default_factory=list)
    generation: int = 0
    in_turn: bool = False


@dataclass(frozen=True)
class Forecast:
    """What an apply makes of one tree."""

    tree: str
    paths: list[PathForecast]


@dataclass(frozen=True)
class Outcome:
    """What came of a verb."""

    path: str
    """Whom it was about; of a new instance its own path."""
    row: Optional[Row]
    """Its state now; `None`: it is gone."""
    goes_along: list[str] = field(default_factory=list)
    """Siblings that were restarted with it."""
    stays_up: list[str] = field(default_factory=list)
    """Siblings that are after it and stayed up all the same."""
    facts: list[Fact] = field(default_factory=list)
    """What happened."""


def read(kind: type[T], said: Mapping[str, Any]) -> T:
    """An object of `kind` from its JSON. What it does not know is left out: newer daemons say more."""
    hints = _hints(kind)
    return kind(**{name: _value(hints[name], said[name]) for name in hints if name in said})


_known: dict[Any, dict[str, Any]] = {}


def _hints(kind: Any) -> dict[str, Any]:
    """The fields with their types."""
    if kind not in _known:
        hints = get_type_hints(kind)
        _known[kind] = {item.name: hints[item.name] for item in fields(kind)}
    return _known[kind]


def _value(kind: Any, said: Any) -> Any:
    if said is None:
        return None
    if get_origin(kind) is Union:
        return _value(get_args(kind)[0], said)
    if get_origin(kind) is list:
        return [_value(get_args(kind)[0], item) for item in said]
    if kind is datetime:
        if isinstance(said, int):
            return _EPOCH + timedelta(milliseconds=said)
        return datetime.fromisoformat(str(said).replace("Z", "+00:00"))
    if is_dataclass(kind) and isinstance(kind, type):
        return read(kind, said)
    return said
