"""`Page`: the connection to one open page, a WebSocket.

The page sends calls, each with a number, and gets an answer to each. It is also told the state of
the cluster once a second, and soon after a write that there is something new to read.
"""

from __future__ import annotations

import asyncio
import logging
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeAlias

import msgspec
from aiohttp import WSMsgType, web

from quorate.engines.cluster import ClusterStore
from quorate.engines.cluster.pool import OneNode
from quorate.errors import InvalidRequest, PermissionDenied, QuorateError, Unauthenticated
from quorate.gateways.console.accounts import (
    ChangeRole,
    ChangeUser,
    GrantPermission,
    RevokePermission,
    ShowAccounts,
    SwitchAccounts,
)
from quorate.gateways.console.calls import Call
from quorate.gateways.console.databases import DropDatabase, ListDatabases, ListTables, RunSql
from quorate.gateways.console.files import ListFiles, MakeDirectory, RemovePath, RenamePath
from quorate.gateways.console.keys import (
    DeleteKey,
    ListFolder,
    ListKeys,
    ListVersions,
    ReadKey,
    WriteKey,
)
from quorate.gateways.console.maps import DropMap, ListMaps, RepairMaps, ShowRing
from quorate.gateways.console.observer import WRITTEN, Observer
from quorate.gateways.console.recipes import DecideElement, EndHold, ListRecipes, ShowRecipe
from quorate.gateways.console.shared_answers import SharedAnswers
from quorate.gateways.console.tasks import DecideTask, ListQueues, ListTasks, ShowTask
from quorate.gateways.console.topics import (
    DeleteTopic,
    ListConsumerGroups,
    ListTopics,
    ShowMessages,
)
from quorate.gateways.console.transactions import (
    DecideTransaction,
    ListTransactions,
    ShowTransaction,
)
from quorate.gateways.console.znodes import ListZnodes, ShowZnode
from quorate.gateways.user_clients import UserClients
from quorate.kv.accounts import Rights
from quorate.kv.key_ranges import KeyRanges
from quorate.kv.requests import Alarms, AskAlarms
from quorate.node.clients.changes import action_of
from quorate.node.clients.logins import Login
from quorate.node.node import Node
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.monitoring import audit
from quorate.store.credentials import Credentials

MESSAGE_BYTES_MAX: Final = 4 * 1024 * 1024
CALLS_MAX: Final = 32
"""How many calls of a page run at once."""
LOGIN_SECONDS: Final = 120
"""How often a page gets a new token, by which it can log in again after it was loaded anew."""
HEALTH_SECONDS: Final = 1.0
"""For how long pages of the same user may get the same report."""
NO_LOGIN: Final = "log in first"
NO_RIGHTS: Final = Rights(root=False, readable=KeyRanges(()), writable=KeyRanges(()))
CHANGES: Final = (
    *(SwitchAccounts, ChangeUser, ChangeRole, GrantPermission, RevokePermission),
    *(DropDatabase, DropMap, DeleteTopic),
)
_OF_ROLES: Final = {"password": "change password", "grant": "grant role", "revoke": "revoke role"}

Control: TypeAlias = Callable[[str, str], str]
"""Does something to a node of `quorate dev`, by its action and the node's name."""

logger = logging.getLogger("quorate.console")


class LogIn(msgspec.Struct, frozen=True, tag_field="call", tag=True):
    """Log in with a password, or with the token that the page got before."""

    user: str = ""
    password: str = ""
    token: str = ""


class ShowTimeline(msgspec.Struct, frozen=True, tag_field="call", tag=True):
    """Return what has happened in the cluster since a number."""

    after: int = 0


class ShowHealth(msgspec.Struct, frozen=True, tag_field="call", tag=True):
    """Return the cluster's health, with the names of the data that the user may see."""


class FollowWrites(msgspec.Struct, frozen=True, tag_field="call", tag=True):
    """Tell the page from now on that something was written, or no more."""

    on: bool


class ShowSamples(msgspec.Struct, frozen=True, tag_field="call", tag=True):
    """Return what the charts show."""


class ControlNode(msgspec.Struct, frozen=True, tag_field="call", tag=True):
    """Stop, kill, start, pause, resume, cut off or reconnect a node of `quorate dev`."""

    node: str
    action: str


class OpenTransfer(msgspec.Struct, frozen=True, tag_field="call", tag=True):
    """Return an address for one download or upload of a file."""

    path: str


Request: TypeAlias = (
    LogIn
    | ShowTimeline
    | ShowSamples
    | ShowHealth
    | FollowWrites
    | ControlNode
    | OpenTransfer
    | ListKeys
    | ListFolder
    | ReadKey
    | ListVersions
    | WriteKey
    | DeleteKey
    | ListRecipes
    | ShowRecipe
    | EndHold
    | DecideElement
    | ListMaps
    | DropMap
    | ShowRing
    | RepairMaps
    | ListDatabases
    | DropDatabase
    | ListTables
    | RunSql
    | ListFiles
    | MakeDirectory
    | RemovePath
    | RenamePath
    | ListTopics
    | ListConsumerGroups
    | ShowMessages
    | DeleteTopic
    | ListZnodes
    | ShowZnode
    | ListTransactions
    | ShowTransaction
    | DecideTransaction
    | ListQueues
    | ListTasks
    | ShowTask
    | DecideTask
    | ShowAccounts
    | SwitchAccounts
    | ChangeUser
    | ChangeRole
    | GrantPermission
    | RevokePermission
)


class Number(msgspec.Struct, frozen=True):
    """The number of a call, which its answer has, too."""

    id: int


class Numbered(Number, frozen=True):
    """A call with its number."""

    request: Request


_decode_number: Final = msgspec.json.Decoder(Number).decode
_decode: Final = msgspec.json.Decoder(Numbered).decode


class Access(msgspec.Struct, frozen=True, kw_only=True):
    """What all pages of a node share."""

    node: Node
    clients: UserClients
    observer: Observer
    answers: SharedAnswers
    is_open: bool
    """Whether everybody may see and change everything while accounts are off."""
    control: Control | None
    """Set on nodes of `quorate dev`."""
    open_transfer: Callable[[Login | None, str], str]
    """Returns the address for a transfer of a file, by its login and path."""


class BasePage(ABC):
    """One open page: takes its calls, and sends their answers."""

    def __init__(self, socket: web.WebSocketResponse) -> None:
        self._socket = socket
        self._scope = TaskScope(_failed)
        self._turns = asyncio.Semaphore(CALLS_MAX)
        self._origin = audit.current()
        self._follows_writes = False

    async def run(self) -> None:
        """Serve the page until it is closed."""
        try:
            await self._report_state()
            self._scope.spawn(self._report_news(), "news")
            async for message in self._socket:
                if message.type is not WSMsgType.TEXT:
                    break
                await self._turns.acquire()
                self._scope.spawn(self._answer(message.data), "call")
        finally:
            await self._scope.close()

    @abstractmethod
    async def _do(self, request: Any) -> Any:
        """Return the result of a call."""

    @abstractmethod
    async def _report_state(self) -> None:
        """Tell the page what it can show."""

    @abstractmethod
    async def _report_news(self) -> None:
        """Send something every second: a page that hears nothing connects again."""

    async def _answer(self, text: str) -> None:
        try:
            number = 0
            try:
                number = _decode_number(text).id
                answer = {"result": await self._do(_decode(text).request)}
            except msgspec.MsgspecError as error:
                answer = {"error": f"the page sent an invalid request: {error}", "kind": "page"}
            except (QuorateError, ValueError) as error:
                answer = {"error": str(error), "kind": type(error).__name__}
                if isinstance(error, PermissionDenied):
                    self._origin.record("denied", reason=str(error))
            await self._send({"id": number, **answer})
        finally:
            self._turns.release()

    async def _send(self, message: dict[str, Any]) -> None:
        with suppress(ConnectionError):
            await self._socket.send_str(msgspec.json.encode(message).decode())


class Page(BasePage):
    """One open page of a node. `user` is who has logged in."""

    def __init__(self, socket: web.WebSocketResponse, access: Access) -> None:
        super().__init__(socket)
        self._access = access
        self._login: Login | None = None
        self._user = ""
        self._since = 0
        self._state: dict[str, Any] = {}
        """What the page was told last."""

    async def run(self) -> None:
        """Serve the page until it is closed, and observe the cluster meanwhile."""
        self._access.observer.begin()
        try:
            await super().run()
        finally:
            self._access.observer.end()

    async def _do(self, request: Any) -> Any:
        access = self._access
        if isinstance(request, LogIn):
            try:
                return await self._log_in(request)
            except Unauthenticated as error:
                self._origin.record_failure(error, request.user)
                raise Unauthenticated(NO_LOGIN if request.token else str(error)) from None
        self._check_login()
        match request:
            case ShowTimeline():
                return [each for each in access.node.timeline if each.number > request.after]
            case ShowSamples():
                return list(access.observer.samples)
            case ShowHealth():
                question = self._user, self._since, request
                report = partial(self._health, self._rights())
                return await access.answers.get(question, HEALTH_SECONDS, report)
            case FollowWrites():
                self._follows_writes = request.on
                return None
        do = self._control if isinstance(request, ControlNode) else self._do_with_data
        return await do(request)

    def _rights(self) -> Rights | None:
        """Return the rights of the page's valid login; None: all."""
        if self._user:
            return self._access.node.machine.accounts.rights(self._user, self._since)
        enabled = self._access.node.machine.accounts.enabled
        return None if self._access.is_open and not enabled else NO_RIGHTS

    def _may_control(self) -> bool:
        rights = self._rights()
        return rights is None or rights.root or not self._access.node.machine.accounts.enabled

    async def _health(self, rights: Rights | None) -> dict[str, Any]:
        health = await self._access.node.health.report(rights)
        return {
            "available": health.available,
            "tolerated": health.failures_tolerated,
            "copies": health.copies,
            "last_backup_ms": health.last_backup_ms,
            "services": health.services,
            "problems": health.problems,
            "notes": health.notes,
            "nodes": [
                {**msgspec.structs.asdict(each), "id": f"{each.id:x}", "drained": each.drained}
                for each in health.nodes
            ],
        }

    async def _control(self, request: ControlNode) -> str:
        control = self._access.control
        if control is None:
            raise PermissionDenied("only nodes of quorate dev can be controlled from here")
        if not self._may_control():
            raise PermissionDenied("controlling nodes needs the role root")
        return await asyncio.to_thread(control, request.action, request.node)

    async def _do_with_data(self, request: Any) -> Any:
        access = self._access
        if not self._user and not access.is_open:
            raise PermissionDenied(
                "this page shows data only to users who have logged in: run quorate auth enable"
            )
        if isinstance(request, OpenTransfer):
            return access.open_transfer(self._login, request.path)
        assert isinstance(request, Call)
        if request.fresh:
            question = self._user, self._since, request
            return await access.answers.get(question, request.fresh, partial(self._run, request))
        result = await self._run(request)
        if (change := _change_in(request)) is not None:
            self._origin.record("change", **change)
        if isinstance(request, DropDatabase | ChangeUser | ChangeRole | RevokePermission):
            access.answers.clear()
        return result

    async def _run(self, call: Call) -> Any:
        async with self._access.clients.client_of(self._user, self._since) as client:
            return await call.run(client, self._access.node.timeline)

    def _check_login(self) -> None:
        """Raise Unauthenticated if accounts are on, and the page has no valid login."""
        node = self._access.node
        if node.machine.accounts.enabled and self._login is not None:
            try:
                self._since = node.logins.account_of(self._login).since
            except Unauthenticated as error:
                self._origin.record("login ended", reason=str(error))
            else:
                self._user = self._origin.user = self._login.user
                return
        self._login, self._user, self._origin.user = None, "", ""
        self._since = 0
        if node.machine.accounts.enabled:
            raise Unauthenticated(NO_LOGIN)

    async def _log_in(self, request: LogIn) -> Any:
        node, token = self._access.node, request.token
        if not node.machine.accounts.enabled:
            raise InvalidRequest("no login is needed: accounts are off")
        if not token:
            token = await self._token_for(Credentials(user=request.user, password=request.password))
        login = node.logins.by_token(token)
        if login.by == "token":  # the page would exchange it for one that it can renew
            raise Unauthenticated("the console takes no tokens of an identity provider")
        self._login = login
        self._check_login()
        self._origin.record("login", by=login.by)
        await self._report_state()
        return {"user": self._user, "token": self._new_token()}

    async def _token_for(self, credentials: Credentials) -> str:
        """Let this node check a password, so that operators get in also without a leader."""
        async with self._access.clients.connect(credentials) as client:
            store = client.store
            assert isinstance(store, ClusterStore)
            pool = store.node_pool(Alarms)
            try:
                await pool.call(OneNode(self._access.node.config.address), AskAlarms)
            finally:
                await pool.close()
            return store.login.token if store.login else ""

    def _new_token(self) -> str:
        assert self._login is not None
        return self._access.node.logins.token_for(self._login)

    async def _report_state(self) -> None:
        """Tell the page what it can show, and whether it has to ask for a login."""
        self._state = self._current_state()
        await self._send(self._state)

    def _current_state(self) -> dict[str, Any]:
        access = self._access
        with suppress(Unauthenticated):
            self._check_login()
        enabled, rights = access.node.machine.accounts.enabled, self._rights()
        return {
            "push": "state",
            "login": enabled and not self._user,
            "user": self._user,
            "data": bool(self._user) or (access.is_open and not enabled),
            "root": rights is None or rights.root,
            "open": access.is_open,
            "control": access.control is not None and self._may_control(),
        }

    async def _report_news(self) -> None:
        """Report what the observer has seen, as long as the user may see it."""
        renewed = time.monotonic()
        while True:
            news = await self._access.observer.news()
            if self._current_state() != self._state:
                await self._report_state()
            if self._state["login"]:
                if not news.startswith(WRITTEN):
                    # A page that hears nothing takes its node for dead.
                    await self._send({"push": "heartbeat"})
            elif self._follows_writes or not news.startswith(WRITTEN):
                await self._socket.send_str(news)
            if self._user and time.monotonic() - renewed > LOGIN_SECONDS:
                renewed = time.monotonic()
                await self._send({"push": "token", "token": self._new_token()})


def _change_in(call: Call) -> dict[str, str] | None:
    """Return the fields for the audit log, if a call changes accounts or containers."""
    is_top = isinstance(call, MakeDirectory | RemovePath) and "/" not in call.path.strip("/")
    if not is_top and not isinstance(call, CHANGES):
        return None
    names = (getattr(call, each, "") for each in ("user", "name", "database", "path"))
    action = action_of(call)
    if isinstance(call, ChangeUser | ChangeRole):
        action = _OF_ROLES.get(call.action) or action.replace("change", call.action)
    elif isinstance(call, SwitchAccounts):
        action = "enable accounts" if call.on else "disable accounts"
    return {
        "action": action,
        "name": next(filter(None, names), ""),
        "role": getattr(call, "role", ""),
    }


def _failed(name: str, error: BaseException) -> None:
    if not isinstance(error, ConnectionError | QuorateError):
        logger.error("the background task %s failed", name, exc_info=error)
