"""Blocking and asyncio clients that offer the commands of `woodward`."""

from __future__ import annotations

import os
import re
import warnings
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from types import TracebackType
from typing import Any, Generic, TypeVar, Union

from . import _http, _places
from ._deadline import Deadline
from ._http import Answer, Connect, Value, run
from ._shutdown import ShutdownWatch
from .errors import NOT_PERMITTED, TRY_AGAIN, WRONG_USE, Error, NoDaemon, Timeout, of_problem
from .model import Daemon, EventTime, Fact, Forecast, Line, Outcome, Problem, Revision, Row, Silence, Why, read

T = TypeVar("T")

# A daemon that does not respond within this time is considered hung.
_RESPONSE_TIMEOUT = 10.0

_UNITS = {"ms": 0.001, "s": 1, "m": 60, "min": 60, "h": 3600, "d": 86400}

Time = Union[str, float, timedelta]
"""A duration, as text such as `"2h"` or as a number of seconds."""

FilePath = Union[str, "os.PathLike[str]"]


class Client:
    """A client of the daemons on this host, or of the daemon at `socket`. Every method blocks until it is done.

    The default for `socket` is `WOODWARD_SOCKET`. If neither is set, the client uses every daemon that this user may
    access, and the path selects one of them. A path is either complete (`site/mount`) or a suffix that matches only
    one child (`mount`). Failures raise `woodward.Error`.

    A `timeout` limits the whole call, and raises `woodward.Timeout`. The daemon then cancels the operation only if it
    is still waiting for a busy service.
    """

    def __init__(self, socket: FilePath | None = None) -> None:
        self._core = _Core(_http.plain, socket)

    def daemons(self) -> list[Daemon]:
        """Returns the daemons that respond."""
        return run(self._core.daemons())

    def status(self, path: str | None = None) -> list[Row]:
        """Returns all supervisors and workers, or one of them and everything below it, in start order."""
        return run(self._core.status(path))

    def is_up(self, path: str | None = None) -> bool:
        """Returns whether everything is up or done. If one of several daemons does not respond, it is not."""
        return run(self._core.is_up(path))

    def why(self, path: str) -> Why:
        """Explains the last change of a child, and what comes next."""
        return run(self._core.why(path))

    def start(
        self,
        path: str,
        reason: str | None = None,
        *,
        wait: bool = True,
        args: Mapping[str, str] | None = None,
        timeout: Time | None = None,
    ) -> Outcome:
        """Starts a child without counting toward the restart limit. For a template, `args` create an instance."""
        return run(self._core.within(timeout).change("start", path, reason, wait, _below("arg", args)))

    def stop(
        self, path: str, reason: str | None = None, *, wait: bool = True, now: bool = False, timeout: Time | None = None
    ) -> Outcome:
        """Stops a child. It stays down until `start` is called. With `now`, it does not wait for busy services."""
        return run(self._core.within(timeout).change("stop", path, reason, wait, now=now))

    def restart(
        self,
        path: str,
        reason: str | None = None,
        *,
        wait: bool = True,
        only: bool = False,
        now: bool = False,
        timeout: Time | None = None,
    ) -> Outcome:
        """Restarts a child and its restart group in order, without counting toward the restart limit.

        With `only`, the siblings keep running. With `now`, it does not wait for busy services.
        """
        return run(self._core.within(timeout).change("restart", path, reason, wait, {"only": only}, now=now))

    def hold(
        self, path: str, reason: str | None = None, *, lasts: Time | None = None, timeout: Time | None = None
    ) -> Outcome:
        """Suspends restarts until `release` is called, or for a limited time."""
        return run(self._core.within(timeout).change("hold", path, reason, True, {"for": _time(lasts)}))

    def release(self, path: str, reason: str | None = None, *, timeout: Time | None = None) -> Outcome:
        """Resumes restarts, and starts the children that exited during the hold."""
        return run(self._core.within(timeout).change("release", path, reason, True))

    def reload(self, path: str, reason: str | None = None, *, timeout: Time | None = None) -> Outcome:
        """Makes a service reload its configuration, as specified by its `reload` key."""
        return run(self._core.within(timeout).change("reload", path, reason, True))

    def signal(self, path: str, signal: str, reason: str | None = None, *, timeout: Time | None = None) -> Outcome:
        """Sends a signal such as `SIGUSR1` to the main process of a service."""
        return run(self._core.within(timeout).change("signal", path, reason, True, {"signal": signal}))

    def apply(
        self,
        file: FilePath | None = None,
        reason: str | None = None,
        *,
        dry_run: bool = False,
        wait: bool = True,
        variables: Mapping[str, str] | None = None,
        rollback: bool = False,
        now: bool = False,
        timeout: Time | None = None,
    ) -> list[Forecast]:
        """Applies an edited tree file, restarting only what changed. Without a file, it applies every tree.

        With `dry_run`, it only reports what would change. With `now`, it does not wait for busy services. With
        `rollback`, a change that fails or times out is undone before the error is raised.
        """
        return run(self._core.apply(file, variables, rollback, timeout, _terms(reason, dry_run, wait, now)))

    def revisions(self, tree: str | None = None, number: int | None = None) -> list[Revision]:
        """Returns the revisions of one tree or of all trees. With `number`, it returns that one with its `difference`."""
        return run(self._core.revisions(tree, number))

    def rollback(
        self,
        tree: str | None = None,
        reason: str | None = None,
        *,
        to: int | None = None,
        exact: bool = True,
        environment: str | None = None,
        dry_run: bool = False,
        wait: bool = True,
        now: bool = False,
        timeout: Time | None = None,
    ) -> list[Forecast]:
        """Goes back to the last good revision of a tree, or to revision `to`.

        It fails if the named files on disk are not those of the revision, unless `exact` is false. If the revision has older values in its
        environment files or secret variables, `environment` must be "current" or "stored". The other options are those of `apply`.
        """
        return run(self._core.within(timeout).rollback(tree, to, exact, environment, _terms(reason, dry_run, wait, now)))

    def problems(self) -> list[Problem]:
        """Returns the open problems, worst first."""
        return run(self._core.problems())

    def silences(self) -> list[Silence]:
        """Returns the silences that are in effect."""
        return run(self._core.silences())

    def silence(self, path: str | None, reason: str | None = None, *, lasts: Time) -> list[Silence]:
        """Suppresses the alerts at and below a path, or all alerts if it is `None`. Returns a silence per daemon."""
        return run(self._core.silence(path, reason, lasts))

    def unsilence(self, path: str | None, reason: str | None = None) -> list[Silence]:
        """Ends the silences at and below a path, or all silences if it is `None`, and returns them."""
        return run(self._core.unsilence(path, reason))

    def shutdown(
        self, tree: str | None = None, reason: str | None = None, *, wait: bool = True, timeout: Time | None = None
    ) -> None:
        """Stops all trees of a daemon in order, and waits until woodward has exited. `tree` selects the daemon.

        Raises `Error` after that exit if a stop command has failed.
        """
        run(self._core.within(timeout).shutdown(tree, reason, wait))

    def events(
        self,
        path: str | None = None,
        *,
        follow: bool = False,
        since: datetime | None = None,
        n: int | None = None,
    ) -> Stream[Fact]:
        """Returns events, oldest first. `n` limits them to the latest `n`, and `follow` also waits for new ones.

        If `since` is the `at` of an event, they begin after that event.
        """
        return Stream(run(self._core.events(path, follow, since, n)))

    def logs(self, path: str | None = None, *, follow: bool = False, n: int = 10) -> Stream[Line]:
        """Returns the last `n` lines of output. `follow` also waits for new ones."""
        return Stream(run(self._core.logs(path, follow, n)))


class AsyncClient:
    """The same as `Client`, for asyncio."""

    def __init__(self, socket: FilePath | None = None) -> None:
        self._core = _Core(_http.looped, socket)

    async def daemons(self) -> list[Daemon]:
        """Returns the daemons that respond."""
        return await self._core.daemons()

    async def status(self, path: str | None = None) -> list[Row]:
        """Returns all supervisors and workers, or one of them and everything below it, in start order."""
        return await self._core.status(path)

    async def is_up(self, path: str | None = None) -> bool:
        """Returns whether everything is up or done. If one of several daemons does not respond, it is not."""
        return await self._core.is_up(path)

    async def why(self, path: str) -> Why:
        """Explains the last change of a child, and what comes next."""
        return await self._core.why(path)

    async def start(
        self,
        path: str,
        reason: str | None = None,
        *,
        wait: bool = True,
        args: Mapping[str, str] | None = None,
        timeout: Time | None = None,
    ) -> Outcome:
        """Starts a child without counting toward the restart limit. For a template, `args` create an instance."""
        return await self._core.within(timeout).change("start", path, reason, wait, _below("arg", args))

    async def stop(
        self, path: str, reason: str | None = None, *, wait: bool = True, now: bool = False, timeout: Time | None = None
    ) -> Outcome:
        """Stops a child. It stays down until `start` is called. With `now`, it does not wait for busy services."""
        return await self._core.within(timeout).change("stop", path, reason, wait, now=now)

    async def restart(
        self,
        path: str,
        reason: str | None = None,
        *,
        wait: bool = True,
        only: bool = False,
        now: bool = False,
        timeout: Time | None = None,
    ) -> Outcome:
        """Restarts a child and its restart group in order, without counting toward the restart limit.

        With `only`, the siblings keep running. With `now`, it does not wait for busy services.
        """
        return await self._core.within(timeout).change("restart", path, reason, wait, {"only": only}, now=now)

    async def hold(
        self, path: str, reason: str | None = None, *, lasts: Time | None = None, timeout: Time | None = None
    ) -> Outcome:
        """Suspends restarts until `release` is called, or for a limited time."""
        return await self._core.within(timeout).change("hold", path, reason, True, {"for": _time(lasts)})

    async def release(self, path: str, reason: str | None = None, *, timeout: Time | None = None) -> Outcome:
        """Resumes restarts, and starts the children that exited during the hold."""
        return await self._core.within(timeout).change("release", path, reason, True)

    async def reload(self, path: str, reason: str | None = None, *, timeout: Time | None = None) -> Outcome:
        """Makes a service reload its configuration, as specified by its `reload` key."""
        return await self._core.within(timeout).change("reload", path, reason, True)

    async def signal(
        self, path: str, signal: str, reason: str | None = None, *, timeout: Time | None = None
    ) -> Outcome:
        """Sends a signal such as `SIGUSR1` to the main process of a service."""
        return await self._core.within(timeout).change("signal", path, reason, True, {"signal": signal})

    async def apply(
        self,
        file: FilePath | None = None,
        reason: str | None = None,
        *,
        dry_run: bool = False,
        wait: bool = True,
        variables: Mapping[str, str] | None = None,
        rollback: bool = False,
        now: bool = False,
        timeout: Time | None = None,
    ) -> list[Forecast]:
        """Applies an edited tree file, restarting only what changed. Without a file, it applies every tree.

        With `dry_run`, it only reports what would change. With `now`, it does not wait for busy services. With
        `rollback`, a change that fails or times out is undone before the error is raised.
        """
        return await self._core.apply(file, variables, rollback, timeout, _terms(reason, dry_run, wait, now))

    async def revisions(self, tree: str | None = None, number: int | None = None) -> list[Revision]:
        """Returns the revisions of one tree or of all trees. With `number`, it returns that one with its `difference`."""
        return await self._core.revisions(tree, number)

    async def rollback(
        self,
        tree: str | None = None,
        reason: str | None = None,
        *,
        to: int | None = None,
        exact: bool = True,
        environment: str | None = None,
        dry_run: bool = False,
        wait: bool = True,
        now: bool = False,
        timeout: Time | None = None,
    ) -> list[Forecast]:
        """Goes back to the last good revision of a tree, or to revision `to`.

        It fails if the named files on disk are not those of the revision, unless `exact` is false. If the revision has older values in its
        environment files or secret variables, `environment` must be "current" or "stored". The other options are those of `apply`.
        """
        return await self._core.within(timeout).rollback(tree, to, exact, environment, _terms(reason, dry_run, wait, now))

    async def problems(self) -> list[Problem]:
        """Returns the open problems, worst first."""
        return await self._core.problems()

    async def silences(self) -> list[Silence]:
        """Returns the silences that are in effect."""
        return await self._core.silences()

    async def silence(self, path: str | None, reason: str | None = None, *, lasts: Time) -> list[Silence]:
        """Suppresses the alerts at and below a path, or all alerts if it is `None`. Returns a silence per daemon."""
        return await self._core.silence(path, reason, lasts)

    async def unsilence(self, path: str | None, reason: str | None = None) -> list[Silence]:
        """Ends the silences at and below a path, or all silences if it is `None`, and returns them."""
        return await self._core.unsilence(path, reason)

    async def shutdown(
        self, tree: str | None = None, reason: str | None = None, *, wait: bool = True, timeout: Time | None = None
    ) -> None:
        """Stops all trees of a daemon in order, and waits until woodward has exited. `tree` selects the daemon.

        Raises `Error` after that exit if a stop command has failed.
        """
        await self._core.within(timeout).shutdown(tree, reason, wait)

    async def events(
        self,
        path: str | None = None,
        *,
        follow: bool = False,
        since: datetime | None = None,
        n: int | None = None,
    ) -> AsyncStream[Fact]:
        """Returns events, oldest first. `n` limits them to the latest `n`, and `follow` also waits for new ones.

        If `since` is the `at` of an event, they begin after that event.
        """
        return AsyncStream(await self._core.events(path, follow, since, n))

    async def logs(self, path: str | None = None, *, follow: bool = False, n: int = 10) -> AsyncStream[Line]:
        """Returns the last `n` lines of output. `follow` also waits for new ones."""
        return AsyncStream(await self._core.logs(path, follow, n))


class Stream(Generic[T]):
    """An iterator over events or log lines, and a context manager that closes it.

    A followed stream ends when it is closed, or when woodward shuts down in order. If the daemon is upgraded or crashes, the
    iterator raises `Error` with code 75.
    """

    def __init__(self, source: _Source[T]) -> None:
        self._source = source

    @property
    def dropped(self) -> int:
        """The number of items that were dropped because they were not read fast enough."""
        return self._source.dropped

    def __iter__(self) -> Stream[T]:
        return self

    def __next__(self) -> T:
        item = run(self._source.next())
        if item is None:
            raise StopIteration
        return item

    def close(self) -> None:
        """Closes the stream. A thread that is waiting for the next item wakes up, and its loop ends."""
        self._source.close()

    def __enter__(self) -> Stream[T]:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class AsyncStream(Generic[T]):
    """The same as `Stream`, for asyncio."""

    def __init__(self, source: _Source[T]) -> None:
        self._source = source

    @property
    def dropped(self) -> int:
        """The number of items that were dropped because they were not read fast enough."""
        return self._source.dropped

    def __aiter__(self) -> AsyncStream[T]:
        return self

    async def __anext__(self) -> T:
        item = await self._source.next()
        if item is None:
            raise StopAsyncIteration
        return item

    def close(self) -> None:
        """Closes the stream. A task that is waiting for the next item wakes up, and its loop ends."""
        self._source.close()

    async def __aenter__(self) -> AsyncStream[T]:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class _Source(Generic[T]):
    """The items of a stream: those that have been read already, and then those of a followed response."""

    def __init__(self, kind: type[T], ready: list[T], followed: Answer | None, watch: ShutdownWatch | None = None) -> None:
        self._kind, self._ready, self._followed = kind, ready[::-1], followed
        self._watch = watch
        self.dropped = 0
        self.is_known: Callable[[T], bool] = lambda _: False
        """Selects the items that the caller already has."""

    async def next(self) -> T | None:
        while (item := await self._next()) is not None and self.is_known(item):
            pass
        return item

    async def _next(self) -> T | None:
        with suppress(IndexError):
            return self._ready.pop()
        # Another thread or task may close the stream at any time, which resets `_followed`.
        while (followed := self._followed) is not None:
            try:
                said = await followed.line()
            except Error:
                if self._followed is not None:
                    raise
                break
            if self._followed is None:
                break
            if said is None:
                was_shut_down = self._watch is None or self._watch.was_shut_down()
                if was_shut_down is None:
                    await followed.sleep(0.01)
                    continue
                self.close()
                if not was_shut_down:
                    what = "events" if self._kind is Fact else "logs"
                    hint = "follow them again when the daemon is back; it may have been upgraded or killed"
                    raise Error(f"cannot keep following the {what}: the daemon closed the connection", hint, TRY_AGAIN)
            elif "dropped" in said:
                self.dropped += int(said["dropped"])
            else:
                return read(self._kind, said)
        return None

    def close(self) -> None:
        followed, self._followed, self._ready = self._followed, None, []
        if followed is not None:
            followed.close()


class _Core:
    """The implementation that both clients share."""

    def __init__(self, connect: Connect, socket: FilePath | None) -> None:
        self._connect = connect
        self._socket = None if socket is None else os.fspath(socket)

    def within(self, timeout: Time | None) -> _Core:
        """Returns a copy whose requests must all be over within `timeout`."""
        if timeout is None:
            return self
        return _Core(Deadline(_seconds(timeout)).limit(self._connect), self._socket)

    async def _post(self, socket: str, address: str, query: Mapping[str, Value]) -> Any:
        answer = await _http.ask(self._connect, socket, "POST", address, query, _RESPONSE_TIMEOUT)
        return await answer.whole()

    async def _get(self, socket: str, address: str, **query: Value) -> Any:
        answer = await _http.ask(self._connect, socket, "GET", address, query, _RESPONSE_TIMEOUT)
        return await answer.whole()

    async def _living(self, needs_all: bool = False) -> list[tuple[str, Daemon]]:
        """Returns the daemons that respond. There is at least one. With `needs_all`, a hung daemon is an error."""
        living, silent = await self._discover()
        if silent and needs_all:
            raise silent[0]
        for skipped in silent:
            warnings.warn(f"skipping a daemon: {skipped.error}", RuntimeWarning, stacklevel=1)
        return living

    async def _discover(self) -> tuple[list[tuple[str, Daemon]], list[Error]]:
        """Returns the daemons that respond, and the errors of those that hang. Fails if no daemon responds."""
        named = self._socket or _places.named()
        if named is not None:
            return [(named, read(Daemon, await self._get(named, "/v1")))], []
        living, others = [], []
        silent: list[Error] = []
        for socket in _places.sockets():
            try:
                living.append((socket, read(Daemon, await self._get(socket, "/v1"))))
            except NoDaemon:
                continue
            except Timeout:
                raise
            except Error as error:
                # A hung daemon must not prevent queries to the others.
                if error.code == NOT_PERMITTED:
                    others.append(socket)
                else:
                    silent.append(error)
        if silent and not living:
            raise silent[0]
        if not living:
            looked = ", ".join(map(str, _places.searched()))
            hint = "start one with woodward run FILE"
            if others:
                hint = f"{others[0]} belongs to another user; connect as that user or as root"
            raise NoDaemon(f"cannot reach a daemon: no woodward runs here (looked in {looked})", hint, 69)
        return living, silent

    async def _sockets(self, needs_all: bool = False) -> list[str]:
        named = self._socket or _places.named()
        return [named] if named is not None else [socket for socket, _ in await self._living(needs_all)]

    async def _where(self, path: str) -> tuple[str, str]:
        """Returns the daemon that has this path, and the full path if there were several daemons."""
        sockets = await self._sockets()
        if len(sockets) == 1:
            return sockets[0], path
        found, nearest = [], None
        for socket in sockets:
            said = await self._get(socket, "/v1/find", path=path)
            found += [(socket, full) for full in said["paths"]]
            nearest = nearest or said["nearest"]
        exact = [one for one in found if one[1] == path.strip("/")]
        if len(exact or found) == 1:
            return (exact or found)[0]
        if not found:
            raise Error(f"cannot find {path}: no such path", f"did you mean {nearest}?" if nearest else None, WRONG_USE)
        paths = [full for _, full in found]
        raise Error(
            f"{path} is ambiguous; it matches {', '.join(paths)}", "use a longer path", WRONG_USE, paths
        )

    async def _daemon_of(self, tree: str | None) -> tuple[str, Daemon]:
        """Returns the daemon that runs this tree, or the only daemon."""
        living = await self._living(needs_all=tree is None)
        found = [(socket, daemon) for socket, daemon in living if tree is None or tree in daemon.trees]
        if len(found) == 1:
            return found[0]

        names = ", ".join(name for _, daemon in living for name in daemon.trees)
        error = f"cannot choose among {len(found)} daemons" if found else f"cannot find the tree {tree}"
        raise Error(error, f"pass a socket, or name one of these trees: {names}", WRONG_USE)

    async def _socket_of(self, tree: str | None) -> str:
        sockets = await self._sockets(needs_all=tree is None)
        return sockets[0] if len(sockets) == 1 else (await self._daemon_of(tree))[0]

    async def _all(self, path: str | None) -> list[tuple[str, str | None]]:
        """Returns the daemons to query about a path, or about everything."""
        if path is not None:
            return [await self._where(path)]
        return [(socket, None) for socket in await self._sockets()]

    async def daemons(self) -> list[Daemon]:
        return [daemon for _, daemon in await self._living()]

    async def status(self, path: str | None) -> list[Row]:
        rows: list[Row] = []
        for socket, full in await self._all(path):
            said = await self._get(socket, "/v1/status" if full is None else f"/v1/status/{full.strip('/')}")
            rows += [read(Row, row) for row in said]
        return rows

    async def is_up(self, path: str | None) -> bool:
        if path is not None:
            socket, full = await self._where(path)
            return bool((await self._get(socket, "/v1/up", path=full))["up"])

        living, silent = await self._discover()
        answers = [await self._get(socket, "/v1/up") for socket, _ in living]
        is_one_daemon = (self._socket or _places.named()) is not None
        return not silent and all(answer["up"] for answer in answers) and (is_one_daemon or not _places.has_dead_tree())

    async def why(self, path: str) -> Why:
        socket, full = await self._where(path)
        return read(Why, await self._get(socket, "/v1/why", path=full))

    async def change(
        self,
        verb: str,
        path: str,
        reason: str | None,
        wait: bool,
        more: Mapping[str, Value] | None = None,
        now: bool = False,
    ) -> Outcome:
        socket, full = await self._where(path)
        # An older daemon refuses a parameter that it does not know, even if it is false.
        query: dict[str, Value] = {"path": full, "text": reason, "no_wait": not wait, "now": now or None, **(more or {})}
        answer = await _http.ask(self._connect, socket, "POST", f"/v1/{verb}", query, _RESPONSE_TIMEOUT)
        # The rest of the response takes as long as the services do.
        answer.timeout = None
        plan: dict[str, Any] = {}
        facts: list[Any] = []
        try:
            while True:
                step = await answer.line()
                if step is None:
                    raise answer.broken()
                if step["what"] == "plan":
                    plan = step
                elif step["what"] == "fact":
                    facts.append(step)
                elif step["what"] == "outcome":
                    _raise(step)
                    return read(Outcome, {**plan, **step, "facts": facts})
        finally:
            answer.close()

    async def apply(
        self,
        file: FilePath | None,
        variables: Mapping[str, str] | None,
        rollback: bool,
        timeout: Time | None,
        terms: Mapping[str, Value],
    ) -> list[Forecast]:
        query: dict[str, Value] = {**terms, "rollback": rollback or None, **_below("var", variables)}
        if rollback and timeout is not None:
            # The daemon enforces this timeout, once for the change and once more for its rollback.
            query["timeout"] = _time(timeout)
            timeout = 2 * _seconds(timeout) + _RESPONSE_TIMEOUT
        core = self.within(timeout)

        sockets = await core._sockets(needs_all=file is None)
        if file is not None:
            query["file"] = os.path.abspath(file)
            if len(sockets) > 1:
                # Only the daemons know which of them runs the tree in this file.
                sockets = [await core._holder(sockets, query)]

        return [forecast for socket in sockets for forecast in await core._reconfigure(socket, "/v1/apply", query)]

    async def rollback(self, tree: str | None, to: int | None, exact: bool, environment: str | None, terms: Mapping[str, Value]) -> list[Forecast]:
        query: dict[str, Value] = {**terms, "tree": tree, "to": to, "exact": exact, "environment": environment}
        return await self._reconfigure(await self._socket_of(tree), "/v1/rollback", query)

    async def _reconfigure(self, socket: str, address: str, query: Mapping[str, Value]) -> list[Forecast]:
        answer = await _http.ask(self._connect, socket, "POST", address, query, None)
        forecasts: list[Forecast] = []
        outcomes = 0
        try:
            while (step := await answer.line()) is not None:
                if step["what"] == "forecast":
                    forecasts.append(read(Forecast, step))
                elif step["what"] == "outcome":
                    outcomes += 1
                    _raise(step)
        finally:
            answer.close()

        # Each tree has an outcome, unless the daemon has died. That can also happen before the first forecast.
        if not query["dry_run"] and outcomes < max(len(forecasts), 1):
            raise answer.broken()
        return forecasts

    async def revisions(self, tree: str | None, number: int | None) -> list[Revision]:
        sockets = await self._sockets() if tree is None and number is None else [await self._socket_of(tree)]
        lists = [await self._get(socket, "/v1/revisions", tree=tree, number=number) for socket in sockets]
        return [read(Revision, revision) for revisions in lists for revision in revisions]

    async def problems(self) -> list[Problem]:
        problems = [read(Problem, problem) for problem in await self._listed("problems")]
        return sorted(problems, key=lambda problem: problem.severity != "critical")

    async def silences(self) -> list[Silence]:
        return [read(Silence, silence) for silence in await self._listed("silences")]

    async def _listed(self, part: str) -> list[Any]:
        return [item for socket in await self._sockets() for item in (await self._get(socket, "/v1/problems"))[part]]

    async def silence(self, path: str | None, reason: str | None, lasts: Time) -> list[Silence]:
        responses = await self._change_silences("/v1/silence", path, {"text": reason, "for": _time(lasts)})
        return [read(Silence, silence) for silence in responses]

    async def unsilence(self, path: str | None, reason: str | None) -> list[Silence]:
        responses = await self._change_silences("/v1/unsilence", path, {"text": reason})
        return [read(Silence, silence) for ended in responses for silence in ended]

    async def _change_silences(self, address: str, path: str | None, query: Mapping[str, Value]) -> list[Any]:
        targets = await self._all(path)
        return [await self._post(socket, address, {**query, "path": full, "all": path is None}) for socket, full in targets]

    async def shutdown(self, tree: str | None, reason: str | None, wait: bool) -> None:
        socket, daemon = await self._daemon_of(tree)
        watch = ShutdownWatch(socket, daemon.pid)
        answer = await _http.send(self._connect, socket, "POST", "/v1/shutdown", {"text": reason}, _RESPONSE_TIMEOUT)
        failed_stops: list[dict[str, Any]] = []
        try:
            # A daemon with nothing to stop may exit before it responds.
            if await answer.accepted() and not wait:
                return
            answer.timeout = None
            while (step := await answer.line()) is not None:
                if step.get("fields", {}).get("fails_stop"):
                    failed_stops.append(step)
        finally:
            answer.close()

        while (was_shut_down := watch.was_shut_down()) is None:
            await answer.sleep(0.02)
        if not was_shut_down:
            error = "cannot confirm the shutdown: the daemon closed the connection, and services may still be running"
            raise Error(error, "check with woodward status", TRY_AGAIN)
        if failed_stops:
            error = "; ".join(f"{step['path']} is down, but did not stop cleanly: {step['text']}" for step in failed_stops)
            lines = [line["text"] for line in failed_stops[0]["fields"].get("last_lines", [])]
            raise Error(error, f"woodward why {failed_stops[0]['path']}", lines=lines)

    async def _holder(self, sockets: list[str], query: Mapping[str, Value]) -> str:
        refused: Error | None = None
        for socket in sockets:
            try:
                answer = await _http.ask(self._connect, socket, "POST", "/v1/apply", {**query, "dry_run": True}, None)
            except Error as error:
                if error.code != WRONG_USE:
                    raise
                refused = error
                continue
            answer.close()
            return socket
        raise refused or Error("cannot apply: no daemon responded", None, TRY_AGAIN)

    async def events(self, path: str | None, follow: bool, since: datetime | None, n: int | None) -> _Source[Fact]:
        moment = None if since is None else int(since.timestamp() * 1000)
        source = await self._items(Fact, "/v1/events", path, follow, {"since": moment, "n": n})
        if isinstance(since, EventTime) and (seq := since.seq) is not None:
            source.is_known = lambda event: event.at <= since and event.seq <= seq
        return source

    async def logs(self, path: str | None, follow: bool, n: int) -> _Source[Line]:
        return await self._items(Line, "/v1/logs", path, follow, {"n": n})

    async def _items(
        self, kind: type[T], address: str, path: str | None, follow: bool, query: Mapping[str, Value]
    ) -> _Source[T]:
        asked = await self._all(path)
        if not follow:
            said = [item for socket, full in asked for item in await self._get(socket, address, path=full, **query)]
            return _Source(kind, [read(kind, item) for item in sorted(said, key=lambda item: int(item["at"]))], None)
        if len(asked) > 1:
            raise Error("cannot follow several daemons at once", "pass a path, or the socket of one daemon", WRONG_USE)
        (socket, full) = asked[0]
        given: dict[str, Value] = {**query, "path": full, "follow": True}
        watch = ShutdownWatch(socket, (await self._get(socket, "/v1"))["pid"])
        answer = await _http.ask(self._connect, socket, "GET", address, given, _RESPONSE_TIMEOUT)
        answer.timeout = None
        return _Source(kind, [], answer, watch)


def _raise(outcome: Mapping[str, Any]) -> None:
    if outcome["problem"] is not None:
        raise of_problem(outcome["problem"], [line["text"] for line in outcome["lines"]])


def _terms(reason: str | None, dry_run: bool, wait: bool, now: bool) -> dict[str, Value]:
    return {"text": reason, "dry_run": dry_run, "no_wait": not wait, "now": now or None}


def _below(prefix: str, values: Mapping[str, str] | None) -> dict[str, Value]:
    return {f"{prefix}.{name}": value for name, value in (values or {}).items()}


def _time(time: Time | None) -> str | None:
    if time is None or isinstance(time, str):
        return time
    return f"{round(_seconds(time) * 1000)}ms"


def _seconds(time: Time) -> float:
    if isinstance(time, timedelta):
        return time.total_seconds()
    if not isinstance(time, str):
        return time

    part = r"(\d+(?:\.\d+)?) *(ms|s|min|m|h|d) *"
    if not re.fullmatch(f"(?:{part})+", time):
        raise Error(f"cannot read the duration {time!r}", 'pass a number of seconds, or text such as "1m30s"', WRONG_USE)
    return sum(float(number) * _UNITS[unit] for number, unit in re.findall(part, time))
