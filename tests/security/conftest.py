from __future__ import annotations

from collections.abc import Iterator

import pytest


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator:
    from tests.security.guarded_node import guarded_node

    with guarded_node(tmp_path_factory.mktemp("guarded")) as node:
        yield node


@pytest.fixture
def node(shared_node):
    """The module's node, with an empty audit log."""
    from quorate.runtime.monitoring import audit

    audit.reset()
    shared_node.audit.lines.clear()
    return shared_node
