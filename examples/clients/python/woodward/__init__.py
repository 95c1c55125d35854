"""Query and control a woodward daemon from Python, or run as one of its services.

>>> import woodward
>>> client = woodward.Client()
>>> for row in client.status():
...     print(row.path, row.state)
>>> client.restart("mount", reason="new firmware")

`AsyncClient` has the same methods for asyncio. A service reports its state with `woodward.service`. Tests run a tree
with `woodward.testing` or the pytest fixture `woodward_tree`.
"""

from .client import AsyncClient, AsyncStream, Client, Stream
from .errors import Error, NoDaemon, Timeout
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
    Problem,
    Revision,
    RootCause,
    Row,
    Services,
    Silence,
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
    "Problem",
    "Revision",
    "RootCause",
    "Row",
    "Services",
    "Silence",
    "State",
    "Step",
    "Stream",
    "Timeout",
    "Why",
]
