"""Answers the most frequent call, a range of the newest keys, without a task (`DirectRanges`).

Only the leader does so, for callers without a login. `KvService.range` answers all other ranges.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from quorate.codecs.etcd.messages import MESSAGES
from quorate.gateways.etcd.callers import Callers
from quorate.gateways.etcd.kv import is_page
from quorate.gateways.etcd.leader_required import needs_leader
from quorate.gateways.etcd.metrics import CallCounts
from quorate.gateways.etcd.node_state import LocalNode
from quorate.gateways.etcd.services import Services
from quorate.gateways.etcd.translation import (
    cut_first,
    is_filtered,
    is_valid_range,
    range_of,
    write_range,
)
from quorate.gateways.grpc.methods import Code, DirectCall
from quorate.kv.commands import Refusal
from quorate.store.types import Range, RangeResult

PATH: Final = "/etcdserverpb.KV/Range"
_RangeResponse: Final = MESSAGES["RangeResponse"]


class DirectRanges:
    """The direct answers of a node's gateway."""

    def __init__(self, node: LocalNode, callers: Callers[Services], counts: CallCounts) -> None:
        self._node = node
        self._callers = callers
        self._headers = callers.visitor.headers
        self._counts = counts

    def begin(self, request: Any, call: DirectCall) -> bool:
        """Begin to answer a call, or return False: then its handler has to do it."""
        query = _query_of(request)
        if query is None or needs_leader(call) or self._callers.is_known(call):
            return False
        self._node.read(query, partial(self._answer, call, query))
        return True

    def _answer(self, call: DirectCall, query: Range, result: RangeResult | Refusal | None) -> None:
        if call.closed:
            self._count(Code.CANCELLED)
            return
        if type(result) is not RangeResult or is_page(query, result):
            call.start()
            return
        response = _RangeResponse()
        self._headers.write(response.header, result.revision)
        write_range(response, result, result.count)
        self._count(Code.OK)
        call.reply(response)

    def _count(self, code: Code) -> None:
        self._counts.started[PATH] += 1
        self._counts.handled[PATH, code] += 1


def _query_of(request: Any) -> Range | None:
    """Return the query of a request that can be answered here, else None."""
    key = request.key
    if key and len(request.ListFields()) == 1:
        # The usual request has only a key, so its other fields need not be read.
        return Range(key, key + b"\0")
    if request.revision or request.serializable or not is_valid_range(request):
        return None
    return None if is_filtered(request) or cut_first(request) else range_of(request)
