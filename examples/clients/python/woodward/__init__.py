"""woodward from Python: ask and steer a daemon, and be one of its services.

>>> import woodward
>>> client = woodward.Client()
>>> for row in client.status():
...     print(row.path, row.state)
>>> client.restart("mount", reason="new firmware")

`AsyncClient` has the same verbs for asyncio. What a service says of itself is in `woodward.service`, a tree for a test in
`woodward.testing` and the pytest fixture `woodward_tree`.
"""

from .client import AsyncClient, AsyncStream, Client, Stream
from .errors import Error, NoDaemon
from .model import (
    Changed,
    Daemon,
    Fact,
    Failure,
    Forecast,
    Health,
    Held,
    Limit,
    Line,
    Outcome,
    PathForecast,
    Row,
    Services,
    State,
    Step,
    Why,
)

__all__ = [
    "AsyncClient",
    "AsyncStream",
    "Changed",
    "Client",
    "Daemon",
    "Error",
    "Fact",
    "Failure",
    "Forecast",
    "Health",
    "Held",
    "Limit",
    "Line",
    "NoDaemon",
    "Outcome",
    "PathForecast",
    "Row",
    "Services",
    "State",
    "Step",
    "Stream",
    "Why",
]
