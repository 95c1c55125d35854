"""The responses of a daemon, as described in `docs/openapi.json`. Timestamps are aware datetimes in UTC."""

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
    """A running daemon."""

    woodward: str
    """The daemon's version."""
    pid: int
    host: str
    started: datetime
    trees: list[str]
    """The IDs of its trees."""


@dataclass(frozen=True)
class Held:
    """A hold that an operator has set."""

    by: str
    text: Optional[str] = None
    until: Optional[datetime] = None


@dataclass(frozen=True)
class Limit:
    """A restart limit, and how much of it is used."""

    used: int
    intensity: int
    period: int
    """The period in seconds."""
    exhausted: Optional[str] = None
    """What happens when the limit is exceeded."""


@dataclass(frozen=True)
class Failure:
    """A failed health check."""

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
    excused: int = 0
    """How many of those checks a dependency excuses."""


@dataclass(frozen=True)
class Services:
    """How many services are up or have completed, out of those that are supposed to run."""

    up: int
    total: int


@dataclass(frozen=True)
class RootCause:
    """The child that explains why another child is not healthy."""

    path: str
    planned: bool
    cause: Optional[dict[str, Any]] = None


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
    """A short description of the last change."""
    held: Optional[Held] = None
    next: Optional[datetime] = None
    """When the backoff delay, the parking time or the readiness timeout expires."""
    exit: Optional[str] = None
    """The last exit status, such as `exit 1` or `SIGKILL`."""
    strategy: Optional[str] = None
    order: Optional[str] = None
    after: list[str] = field(default_factory=list)
    limit: Optional[Limit] = None
    waits_for: Optional[str] = None
    dropped_lines: int = 0
    status_text: Optional[str] = None
    """The status text that the service has reported."""
    health: Optional[Health] = None
    manual: bool = False
    condition: Optional[str] = None
    """`healthy`, `starting`, `degraded`, `failed`, `stopped` or `unknown`. None if the daemon is too old to report it."""
    condition_reason: Optional[str] = None
    """A sentence that explains the condition."""
    services: Optional[Services] = None
    """For a supervisor, the services below it."""
    wanted: Optional[str] = None
    """`running`, `completed`, `idle` or `down`. None if the daemon is too old to report this and the fields below."""
    cause: Optional[dict[str, Any]] = None
    """What the child is waiting for, or else its last change. The entry `kind` says which other entries there are."""
    root_cause: Optional[RootCause] = None
    busy: bool = False
    delayed: Optional[dict[str, Any]] = None
    """The planned operation that waits for this busy service."""
    restart_pending: bool = False
    job: Optional[dict[str, Any]] = None
    """The schedule and the last result of a scheduled job."""

    @property
    def is_good(self) -> bool:
        """Whether the child is up, is done, or waits for a manual start."""
        return self.state in ("up", "done") or self.manual


class EventTime(datetime):
    """The time of an event. It also identifies the event among those of the same millisecond."""

    seq: Optional[int] = None


@dataclass(frozen=True)
class Fact:
    """An event."""

    seq: int
    at: datetime
    path: str
    kind: str
    """`started`, `ready`, `ended`, `restart`, `parked`, …"""
    text: str
    incident: int = 0
    generation: int = 0
    fields: dict[str, Any] = field(default_factory=dict)
    """The remaining fields of the event, by name."""

    def __post_init__(self) -> None:
        at = EventTime.combine(self.at.date(), self.at.timetz())
        at.seq = self.seq
        object.__setattr__(self, "at", at)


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
    """One event in a chain of cause and effect."""

    after: int
    """The time since the cause, in milliseconds."""
    who: str
    text: str
    fact: Fact


@dataclass(frozen=True)
class Why:
    """The explanation of a child's state."""

    path: str
    answer: str
    """The explanation in one sentence."""
    facts: list[Step]
    now: Optional[str] = None
    next: Optional[str] = None
    """What will happen next."""
    lines: list[Line] = field(default_factory=list)
    """The last output lines of the process that exited."""


@dataclass(frozen=True)
class Changed:
    """A key of the tree file that differs."""

    key: str
    effect: str
    """`now`, `next_start` or `restart`."""
    place: Optional[str] = None


@dataclass(frozen=True)
class PathForecast:
    """What an apply would do to one path."""

    path: str
    what: str
    """`stay`, `restart`, `start` or `stop`."""
    supervisor: bool = False
    changed: list[Changed] = field(default_factory=list)
    generation: int = 0
    in_turn: bool = False


@dataclass(frozen=True)
class Forecast:
    """What an apply would do to one tree."""

    tree: str
    paths: list[PathForecast]


@dataclass(frozen=True)
class Outcome:
    """The result of a command."""

    path: str
    """The path that the command acted on. For a new instance, it is the instance's path."""
    row: Optional[Row]
    """The child's current state, or `None` if it was removed."""
    goes_along: list[str] = field(default_factory=list)
    """Siblings that were restarted with it."""
    stays_up: list[str] = field(default_factory=list)
    """Later siblings that kept running."""
    facts: list[Fact] = field(default_factory=list)
    """The events that the command caused."""


@dataclass(frozen=True)
class Revision:
    """One configuration that a tree was given, and its outcome."""

    tree: str
    number: int
    state: str
    """The outcome so far, such as `live` or `failed`."""
    cause: str
    """The kind of command that made the revision."""
    at: datetime
    by: str
    change: str
    """How it differs from the configuration before it, in a few words."""
    in_effect: bool
    pending: bool = False
    """Whether the revision or its automatic rollback is under way."""
    digest: str = ""
    message: Optional[str] = None
    error: Optional[str] = None
    rollback_to: Optional[int] = None
    """For a rollback, the revision that it has restored."""
    rolled_back_by: Optional[int] = None
    rollback_target: bool = False
    """Whether a plain rollback would go to this revision."""
    notices: list[str] = field(default_factory=list)
    """What would be lost or different after a reboot."""
    difference: list[dict[str, Optional[str]]] = field(default_factory=list)
    """The `path`, `key`, `from` and `to` of each change, if this revision was requested by its number."""


@dataclass(frozen=True)
class Silence:
    """A time in which the problems at and below a path are not announced."""

    path: str
    """The silenced path, or an empty string for everything."""
    by: str
    since: datetime
    until: datetime
    text: Optional[str] = None


@dataclass(frozen=True)
class Problem:
    """An open problem."""

    path: str
    """The service, supervisor or failover group, or an empty string for the host."""
    kind: str
    severity: str
    """`warning` or `critical`."""
    summary: str
    root: str
    """The path of the root cause."""
    cause: str
    """The root cause, as a sentence."""
    since: datetime
    next_step: str
    """The command that an operator should run next."""
    root_cause: Optional[dict[str, Any]] = None
    """The root cause, in the form of `Row.cause`."""
    affected: list[str] = field(default_factory=list)
    """The other paths that are down because of this problem."""
    failures: int = 0
    runbook: Optional[str] = None
    recovering: bool = False
    """Whether the fault is gone, but has not yet stayed away for long enough."""
    silence: Optional[Silence] = None


def read(kind: type[T], said: Mapping[str, Any]) -> T:
    """Builds an object of `kind` from JSON. Unknown fields are ignored, because newer daemons add fields."""
    hints = _hints(kind)
    return kind(**{name: _value(hints[name], said[name]) for name in hints if name in said})


_known: dict[Any, dict[str, Any]] = {}


def _hints(kind: Any) -> dict[str, Any]:
    """Returns the fields with their types."""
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
