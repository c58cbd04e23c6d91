"""Attaches a `Capture` to a connection for each transaction that writes."""

from __future__ import annotations

import apsw

from quorate.sql.server.capture.capture import Capture, StateCapture
from quorate.sql.server.capture.key_triggers import KeyTriggers
from quorate.sql.server.capture.tables import Layouts
from quorate.sql.server.legacy.changeset_capture import ChangesetCapture
from quorate.sql.server.statements.client_settings import ClientSettings
from quorate.sql.server.statements.rules import Rules, Verdict


class Recorder:
    """Records what the statements of one connection change."""

    def __init__(self, sqlite: apsw.Connection, rules: Rules, settings: ClientSettings) -> None:
        self._sqlite = sqlite
        self._rules = rules
        self._settings = settings
        self._layouts = Layouts(sqlite)
        self._key_triggers: KeyTriggers | None = None
        self.capture: Capture | None = None
        """Without one, the connection may only read."""
        self.ran_uncaptured = False
        """Whether SQLite may have cached a statement that it prepared without a capture."""

    def begin(self, committed: Layouts | None, *, is_private: bool) -> Capture:
        """Record what the open transaction changes.

        `committed` reads the state before it. Without that, the effects are changesets.
        """
        sqlite = self._sqlite
        assert sqlite.in_transaction
        if self.ran_uncaptured:
            # Prepared without a hook, a DELETE empties its table and reports no row. Setting an
            # authorizer makes SQLite prepare all statements again.
            sqlite.authorizer, self.ran_uncaptured = sqlite.authorizer, False
        with self._rules.trusted():
            if committed is None:
                self.capture = ChangesetCapture(sqlite, lambda: self._settings.current)
            else:
                # A private connection's client would get the triggers with its temporary objects.
                if self._key_triggers is None and not is_private:
                    self._key_triggers = KeyTriggers(sqlite)
                triggers = None if is_private else self._key_triggers
                self.capture = StateCapture(self._layouts, committed, triggers)
        return self.capture

    def before_statement(self, verdict: Verdict, text: str, *, is_new: bool) -> None:
        """Prepare for a user's statement. There has to be a capture."""
        assert self.capture is not None
        self._rules.trusts = True
        try:
            self.capture.before(verdict, text, is_new=is_new)
        finally:
            self._rules.trusts = False

    def after_statement(self, *, failed: bool) -> None:
        """Record the end of a user's statement, if there is a capture."""
        if self.capture is not None:
            self._rules.trusts = True
            try:
                self.capture.after(failed=failed)
            finally:
                self._rules.trusts = False

    def end(self) -> None:
        """Stop recording, if it does."""
        if self.capture is not None:
            self.capture.close()
            self.capture = None
