"""The mutants: bugs that such systems really had, each as a change of a few lines.

`killers.json` names the seed or the test that finds each.
"""

from __future__ import annotations

from typing import NamedTuple


class Mutant(NamedTuple):
    """A line of the product and what stands there instead. `faults` suit it best."""

    name: str
    file: str
    old: str
    new: str
    faults: str = ""


RAFT = "protocol/raft/"
PAXOS = "protocol/paxos/"
CRDT = "protocol/crdt/"
LEADERLESS = "protocol/leaderless/"
DHT = "dht/"
SQL = "sql/server/"
FILES = "files/"
STREAMS = "streams/"
TRANSACTIONS = "transactions/"
GROUPS = "hosting/groups/"
TREE = "tree/"
CUTS = "partition,isolated leader,pause,client cut off"
CRASHES = "power cut,power cut of all,kill -9,partition"
BLACKOUTS = "power cut of all,slow disk"
"""The faults that lose everything that is not on disk yet, on all nodes at once."""
MUTANTS = (
    Mutant(
        "a vote is told before it is on disk",
        RAFT + "elections.py",
        "        core.send_after_sync(sender, reply)\n",
        "        core.send(sender, reply)\n",
        CRASHES,
    ),
    Mutant(
        "an append is acknowledged before the sync",
        RAFT + "replication.py",
        "    core.send_after_sync(sender, AppendReply(core.term, last, message.round))\n\n\n"
        "def _append_over_committed",
        "    core.send(sender, AppendReply(core.term, last, message.round))\n\n\n"
        "def _append_over_committed",
    ),
    Mutant(
        "two votes in one term",
        RAFT + "elections.py",
        "core.vote in (0, sender) and core.leader == 0",
        "core.leader == 0",
        CRASHES,
    ),
    Mutant(
        "a vote for a candidate whose log lacks entries",
        RAFT + "elections.py",
        "    complete = (message.last_term, message.last_index) >= promised_position(core)\n",
        "    complete = True\n",
        CRASHES,
    ),
    Mutant(
        "logs are compared by length alone",
        RAFT + "elections.py",
        "(message.last_term, message.last_index) >= promised_position(core)",
        "message.last_index >= core.log.last_index",
        "partition,isolated leader,power cut,pause",
    ),
    Mutant(
        "an old term's entry is committed by counting",
        RAFT + "replication.py",
        "    if agreed <= core.commit or core.log.term(agreed) != core.term:\n",
        "    if agreed <= core.commit:\n",
        "partition,isolated leader,power cut,kill -9,message loss",
    ),
    Mutant(
        "a minority is a quorum",
        "protocol/quorum.py",
        "    return count // 2 + 1\n",
        "    return max(1, count // 2)\n",
    ),
    Mutant(
        "a joint quorum is a simple majority",
        RAFT + "membership.py",
        "return (self.voters, self.outgoing) if self.outgoing else (self.voters,)",
        "return (self.voters,)",
        "member replaced,partition,isolated leader,partial partition",
    ),
    Mutant(
        "the configuration is not rolled back with a truncated tail",
        RAFT + "core.py",
        "        while self.configurations[-1][0] >= index:\n",
        "        while self.configurations[-1][0] > index + 1000:\n",
        "member replaced,partition,isolated leader,power cut",
    ),
    Mutant(
        "a change of members does not wait for the one before",
        RAFT + "machine.py",
        "    if not is_ready_leader(core) or core.configuration_index > core.commit:\n",
        "    if not is_ready_leader(core):\n",
        "member replaced,partition,message loss",
    ),
    Mutant(
        "the entry before an append is not compared",
        RAFT + "replication.py",
        "    if core.log.term(previous) != message.previous_term:\n",
        "    if core.log.term(previous) is None:\n",
        "partition,isolated leader,power cut,overtaking messages",
    ),
    Mutant(
        "a divergent tail is kept",
        RAFT + "replication.py",
        "        if core.log.term(entry.index) != entry.term:\n",
        "        if core.log.term(entry.index) is None:\n",
        "partition,isolated leader,power cut,pause",
    ),
    Mutant(
        "a late completion vouches for replaced entries",
        RAFT + "core.py",
        "            if self.log.term(index) == term:\n",
        "            if index <= self.log.last_index:\n",
        "slow disk,partition,isolated leader,pause",
    ),
    Mutant(
        "the leader counts its own log before it is on disk",
        RAFT + "replication.py",
        "        return core.durable\n",
        "        return core.log.last_index\n",
        "power cut,power cut of all,slow disk,partition",
    ),
    Mutant(
        "a read is answered without a quorum round",
        RAFT + "reads.py",
        "    while core.reads and core.reads[0].round <= confirmed:\n",
        "    while core.reads:\n",
        "isolated leader,pause,partition",
    ),
    Mutant(
        "a read before the term's first commit",
        RAFT + "reads.py",
        "    if core.commit < core.term_start:\n",
        "    if core.commit < 0:\n",
        "kill -9,leadership transfer,isolated leader,message loss",
    ),
    Mutant(
        "a heartbeat tells a commit index beyond what the follower holds",
        RAFT + "broadcast.py",
        "    commit = min(progress.match, core.commit)\n    progress.sent_commit",
        "    commit = core.commit\n    progress.sent_commit",
        "partition,isolated leader,message loss,power cut",
    ),
    Mutant(
        "a leader without a quorum never steps down",
        RAFT + "elections.py",
        "    if has_quorum(core.configuration.quorums, alive):\n",
        "    if alive:\n",
        "isolated leader,one-way cut,partition",
    ),
    Mutant(
        "an acknowledgement from an old round confirms a new one",
        RAFT + "reads.py",
        "        progress.round = round_\n",
        "        progress.round = core.round\n",
        "isolated leader,delays,one-way cut,pause",
    ),
    Mutant(
        "the log is not synced",
        "runtime/host/journal.py",
        "self._background.sync(self._synced, file)",
        "self._background.start(self._synced, file.size)",
        CRASHES,
    ),
    Mutant(
        "a torn batch is taken for whole",
        "runtime/wal/records.py",
        "    if len(body) != header.length or value(body) != header.body_crc:\n",
        "    if len(body) != header.length:\n",
        CRASHES,
    ),
    Mutant(
        "damage in the middle is taken for a tear",
        "runtime/wal/recovery.py",
        "    if offset is not None:\n",
        "    if offset is not None and offset < 0:\n",
        "bit rot,misdirected write,power cut",
    ),
    Mutant(
        "the hard state is forgotten",
        "runtime/wal/retention.py",
        "        if write.hard_state is not None:\n",
        "        if write.hard_state is not None and write.entries:\n",
        CRASHES,
    ),
    Mutant(
        "a failed sync is retried",
        "runtime/host/journal.py",
        "            self._on_fatal(error)\n            return\n        assert",
        "            self._loop.call_later(0.01, self._append)\n            return\n        assert",
        "failed fsync,power cut,kill -9",
    ),
    Mutant(
        "a snapshot without the session table",
        "kv/snapshot.py",
        "    for records in sliced(iter(sessions), _session_bytes):\n",
        "    for records in sliced(iter(sessions[:0]), _session_bytes):\n",
        "kill -9,power cut,connection resets,member replaced,isolated leader",
    ),
    Mutant(
        "a snapshot without leases",
        "kv/snapshot.py",
        "    for some in sliced(iter(leases), _lease_bytes):\n",
        "    for some in sliced(iter(leases[:0]), _lease_bytes):\n",
        "kill -9,power cut,member replaced",
    ),
    Mutant(
        "a snapshot forgets deletions",
        "kv/history.py",
        "                self.delete(change.key, change.mod_revision)\n",
        "                self.revision = change.mod_revision\n",
        "kill -9,power cut,member replaced",
    ),
    Mutant(
        "a write that was done before is done again",
        "kv/sessions.py",
        "        if remembered is not None:\n            return remembered\n",
        "        if remembered is not None:\n            return known\n",
        "connection resets,kill -9,isolated leader,partition",
    ),
    Mutant(
        "outcomes are forgotten at once",
        "kv/machine.py",
        "        if session is not None:\n            session.outcomes",
        "        if session is not None and envelope.sequence % 2:\n            session.outcomes",
        "connection resets,kill -9,isolated leader,partition",
    ),
    Mutant(
        "a lease ends although it was renewed meanwhile",
        "kv/lessor.py",
        "        self._deadlines[lease] = max(self._deadlines[lease], promised)\n",
        "        self._deadlines[lease] = self._deadlines[lease]\n",
        "compaction",
    ),
    Mutant(
        "leases are not extended after a failover",
        "kv/lessor.py",
        "now_ns + extend_ns + lease.promised_ms * MILLISECOND\n",
        "now_ns + lease.promised_ms * MILLISECOND // 4\n",
        "kill -9,leadership transfer,isolated leader",
    ),
    Mutant(
        "leases never end",
        "node/leadership.py",
        "        commands = self._lessor.due(self._group.now)\n",
        "        commands = self._lessor.due(0)\n",
        "compaction",
    ),
    Mutant(
        "a keep-alive is answered without a quorum round",
        "node/clients/client_requests.py",
        "        self._confirmed(\n            connection,\n            request.id,\n"
        "            lambda: self._leadership.renew(\n                request.leases,\n"
        "                lambda ttls: self.send(connection, KeptAlive(request.id, tuple(ttls))),\n"
        "                lambda failure: self._proposal_failed(connection, request.id, 1, failure),\n"
        "            ),\n        )\n",
        "        if self._leads(connection, request.id):\n"
        "            self._leadership.renew(\n                request.leases,\n"
        "                lambda ttls: self.send(connection, KeptAlive(request.id, tuple(ttls))),\n"
        "                lambda failure: self._proposal_failed(connection, request.id, 1, failure),\n"
        "            )\n",
        "isolated leader",
    ),
    Mutant(
        "a watch is opened again one revision too late",
        "engines/resumable_watch.py",
        "from_revision=self.seen + 1)\n",
        "from_revision=self.seen + 2)\n",
        "connection resets,kill -9,isolated leader",
    ),
    Mutant(
        "a watch delivers twice after a reconnect",
        "engines/resumable_watch.py",
        "        if batch.revision <= self.seen:\n"
        "            return\n        self.seen = batch.revision\n",
        "        self.seen = batch.revision - 1\n",
        "connection resets,kill -9,isolated leader",
    ),
    Mutant(
        "a mark of progress overtakes its events",
        "kv/watch_hub.py",
        "                if watch.behind and not watch.queue:\n",
        "                if watch.behind:\n",
        "connection resets,kill -9",
    ),
    Mutant(
        "previous values are one revision off",
        "kv/history.py",
        "change.mod_revision - 1) for change in changes",
        "change.mod_revision) for change in changes",
        "compaction",
    ),
    Mutant(
        "a lock is granted without looking at who is before",
        "recipes/locks.py",
        "                return Place(token, (last.key,), revision)\n",
        "                return Place(token, (), revision)\n",
        "compaction",
    ),
    Mutant(
        "a lock is granted although its lease has ended",
        "recipes/leases.py",
        "self._trusted_until = sent_at + int(ttl * (1.0 - MARGIN) * SECOND)",
        "self._trusted_until = sent_at + int(ttl * (3.0 - MARGIN) * SECOND)",
        "pause,isolated leader,partition,kill -9",
    ),
    Mutant(
        "a renewal counts from its answer",
        "recipes/leases.py",
        "            lease.renewed(sent_at, ttl)\n",
        "            lease.renewed(self._clock.monotonic(), 2 * ttl)\n",
        "pause,isolated leader,partition,kill -9",
    ),
    Mutant(
        "a cancelled waiter stays in the queue",
        "recipes/held_lock.py",
        "            await delete_if_created_at(self.context.store, self.key, self.token)\n",
        "            await self.context.store.get(self.key)\n",
        "compaction",
    ),
    Mutant(
        "a waiter's removal overtakes its creation",
        "recipes/held_lock.py",
        "            await shielded(creation)\n",
        "            await asyncio.sleep(0)\n",
        "isolated leader,partition,pause",
    ),
    Mutant(
        "a release that failed is not tried again",
        "recipes/held_lock.py",
        "        while not await self._deleted() and self.lease.proven:",
        "        while not await self._deleted() and not self.lease.proven:",
        "isolated leader,partition,client cut off",
    ),
    Mutant(
        "a compaction drops what is alive",
        "kv/history.py",
        "        if live is not None and live.mod_revision <= self.compact_revision:\n"
        "            del self._past[key]\n",
        "        if live is not None and live.mod_revision <= self.compact_revision:\n"
        "            del self._past[key], self.live[key]\n",
        "compaction",
    ),
    Mutant(
        "a write of unknown outcome is tried in a new session",
        "engines/cluster/writes.py",
        "        if pending.sent <= 1:\n",
        "        if pending.sent:\n",
        "client cut off",
    ),
    Mutant(
        "a snapshot that was lost on its way is not offered again",
        RAFT + "snapshots.py",
        "    stalled = core.now - progress.retried_at >= core.config.election_ns\n",
        "    stalled = progress.retried_at < 0\n",
        "member replaced,message loss,connection resets,kill -9",
    ),
    Mutant(
        "a promise is told and not kept",
        PAXOS + "acceptor.py",
        "        return msgspec.structs.replace(register, promised=ballot), known\n",
        "        return register, known\n",
    ),
    Mutant(
        "a proposal is accepted and not kept",
        PAXOS + "acceptor.py",
        "    return _accept(register, request.proposal), Done(request.attempt)\n",
        "    return register, Done(request.attempt)\n",
    ),
    Mutant(
        "a proposal is accepted below a promise",
        PAXOS + "acceptor.py",
        "    if ballot < (bound := _bound(register, floor)):\n",
        "    if ballot < (bound := _bound(register, floor)) and isinstance(request, Prepare):\n",
    ),
    Mutant(
        "a ballot is drawn again after a restart",
        PAXOS + "messages.py",
        "        self._last = reserved\n",
        "        self._last = 0\n",
    ),
    Mutant(
        "a quorum is counted over two placements",
        PAXOS + "acceptor.py",
        "    if request.epoch != epoch:\n",
        "    if request.epoch < 0:\n",
    ),
    Mutant(
        "another's unfinished proposal is skipped",
        PAXOS + "proposer.py",
        "        return last\n",
        "        return None\n",
    ),
    Mutant(
        "a finished proposal gets a new stamp",
        PAXOS + "proposer.py",
        "msgspec.structs.replace(unfinished, ballot=self._ballot)",
        "msgspec.structs.replace(unfinished, ballot=self._ballot, stamp=self._ballot)",
    ),
    Mutant(
        "the youngest proposal is finished, not the last",
        PAXOS + "proposer.py",
        "        last = max(proposals, key=lambda each: each.ballot, default=None)\n",
        "        last = max(proposals, key=lambda each: each.stamp, default=None)\n",
    ),
    Mutant(
        "a serial read ignores what is unfinished",
        PAXOS + "proposer.py",
        "        if self._find_unfinished() is None:\n",
        "        if self._find_unfinished() is not self:\n",
    ),
    Mutant(
        "an older decision replaces a newer one",
        PAXOS + "acceptor.py",
        "    if _is_below(proposal, floor) if decided is None else proposal.ballot < decided.ballot:\n",
        "    if decided is None and _is_below(proposal, floor):\n",
    ),
    Mutant(
        "a late decision revives a purged key",
        PAXOS + "acceptor.py",
        "    if _is_below(proposal, floor) if decided is None else proposal.ballot < decided.ballot:\n",
        "    if decided is not None and proposal.ballot < decided.ballot:\n",
    ),
    Mutant(
        "a decision takes a later proposal with it",
        PAXOS + "acceptor.py",
        "    if accepted is not None and accepted.ballot <= proposal.ballot:\n",
        "    if accepted is not None:\n",
    ),
    Mutant(
        "an operation that is asked for again is done again",
        PAXOS + "proposer.py",
        "        if known is KnownOutcome.NOT_APPLIED:\n",
        "        if known is not KnownOutcome.FORGOTTEN:\n",
    ),
    Mutant(
        "a purge takes the outcomes with it",
        PAXOS + "proposer.py",
        "    forgotten = purged if before is None else before.forgotten\n",
        "    forgotten = 0 if before is None else before.forgotten\n",
    ),
    Mutant(
        "a replica purges what others may not have",
        PAXOS + "acceptor.py",
        "    if decided is None or (decided.value is None and _is_below(decided, floor)):\n",
        "    if decided is None or decided.value is None:\n",
    ),
    Mutant(
        "a condition is judged by the last value that the proposer knew",
        PAXOS + "proposer.py",
        "        if self._known:\n",
        "        if self._stamp:\n",
    ),
    Mutant(
        "a proposer goes on behind one decision twice",
        PAXOS + "acceptor.py",
        "register.promised != decided.ballot:",
        "register.promised < decided.ballot:",
    ),
    Mutant(
        "a clock that is late gives a value an older version",
        PAXOS + "proposer.py",
        "self._current.stamp > self._ballot:",
        "self._current is self:",
    ),
    Mutant(
        "what was undone comes back with an old state",
        CRDT + "state.py",
        "        if dot in other.cells or not has_seen(other.seen, dot)\n",
        "        if dot.number\n",
    ),
    Mutant(
        "a change that is missing counts as seen",
        CRDT + "state.py",
        "    return any(first <= dot.number <= last for first, last in seen.get(dot.actor, ()))\n",
        "    return any(dot.number <= last for first, last in seen.get(dot.actor, ()))\n",
    ),
    Mutant(
        "a delta claims all that its author has seen",
        CRDT + "operations.py",
        "seen_in([*self._cells, *self._replaced]))",
        "{**self._before.seen, **seen_in([*self._cells, *self._replaced])})",
    ),
    Mutant(
        "a counter's coordinator takes over the sums of others",
        CRDT + "operations.py",
        "            if dot.actor == self._actor and isinstance(cell.payload, int)\n",
        "            if isinstance(cell.payload, int)\n",
    ),
    Mutant(
        "an element that is there is not added again",
        CRDT + "operations.py",
        "dict.fromkeys(map(_encode_element, operation.elements)):\n",
        "set(map(_encode_element, operation.elements)) - there.keys():\n",
    ),
    Mutant(
        "a change is numbered by what still stands",
        CRDT + "operations.py",
        "        self._next = last_number(before.seen, actor) + 1\n",
        "        self._next = 1 + sum(dot.actor == actor for dot in before.cells)\n",
    ),
    Mutant(
        "a register's writer with a late clock loses",
        CRDT + "operations.py",
        "        stamp = max((self._stamp, *(cell.stamp + 1 for cell in known.values())))\n",
        "        stamp = self._stamp\n",
    ),
    Mutant(
        "an owner answers before its record is on disk",
        DHT + "server/replica.py",
        "            self._write(changes, lambda: answer(reply))\n        else:\n",
        "            self._write(changes, _nothing)\n            answer(reply)\n        else:\n",
        BLACKOUTS,
    ),
    Mutant(
        "an acceptor answers before what it accepts is on disk",
        DHT + "server/serial_replica.py",
        "            self._accept(key, after, lambda: tell(answered))\n        else:\n",
        "            self._accept(key, after, _nothing)\n            tell(answered)\n        else:\n",
        BLACKOUTS,
    ),
    Mutant(
        "an acceptor that starts again knows nothing of what it promised",
        DHT + "server/hybrid_clock.py",
        "        self.first = self._reserved + 1\n",
        "        self.first = 0\n",
        BLACKOUTS,
    ),
    Mutant(
        "an owner serves under another placement",
        DHT + "server/replica.py",
        "request.epoch != self._epoch():",
        "request.epoch < 0:",
    ),
    Mutant(
        "a hint counts as an acknowledgement",
        LEADERLESS + "operations.py",
        "is_enough(self._level, self._owners, self._answered)",
        "is_enough(self._level, self._owners, [*self._answered, *self._absent])",
    ),
    Mutant(
        "an owner keeps to itself that it holds something newer",
        DHT + "server/replica.py",
        "                    overtaken.append((place, before.time))\n",
        "                    continue\n",
    ),
    Mutant(
        "the oldest record is read, not the newest",
        DHT + "server/conflicts.py",
        "        return record if newest(before, after) is after else held\n",
        "        return held if newest(before, after) is after else record\n",
    ),
    Mutant(
        "a read is not repaired before it is answered",
        LEADERLESS + "operations.py",
        "        if all(answer == first for answer in answers):\n",
        "        if answers:\n            first = max(answers, key=str)\n",
    ),
    Mutant(
        "owners are taken to agree whatever they have",
        DHT + "server/anti_entropy.py",
        "if len(set(digests)) == 1}",
        "if digests}",
    ),
    Mutant(
        "a new owner copies from one of the old ones",
        DHT + "server/partition_transfer.py",
        "        if len(senders) >= quorum_size(len(owners)):\n",
        "        if senders:\n",
    ),
    Mutant(
        "a new owner says that it is ready before it has copied",
        DHT + "server/partition_transfer.py",
        "            each: sent for each, sent in senders.items() "
        "if not self._is_complete(view, each, sent)\n",
        "            each: sent for each, sent in senders.items() if each < 0\n",
    ),
    Mutant(
        "while keys move only their new owners decide",
        "protocol/placement/table.py",
        "        return row, self.target.rows[partition]\n",
        "        return (self.target.rows[partition],)\n",
    ),
    Mutant(
        "a new owner believes the first register that it copies",
        DHT + "server/conflicts.py",
        "        return encode_register(paxos.adopt(decode_register(held), decode_register(record)))\n",
        "        return held\n",
    ),
    Mutant(
        "the log lets go of maps before the table has them",
        "runtime/disk/storage.py",
        "        self._move(list(islice(changes, SLICE)), changes, self._index)\n",
        "        self._journal.replace(self._group, self._index, _TERM)\n"
        "        self._move(list(islice(changes, SLICE)), changes, self._index)\n",
        CRASHES,
    ),
    Mutant(
        "a late try of a write replaces newer ones",
        DHT + "server/coordinator.py",
        "        if 0 < self._upto < ballot.number:\n",
        "        if 0 > self._upto:\n",
        CUTS,
    ),
    Mutant(
        "an owner undoes only what it knows of itself",
        DHT + "server/merging_coordinator.py",
        "        if level is MapConsistency.ONE or adds:\n",
        "        if level:\n",
    ),
    Mutant(
        "a change that a link repeats is made twice",
        DHT + "server/replica.py",
        "        if ticket in self._served:\n",
        "        if ticket in self._served and not request.epoch:\n",
        "repeated messages",
    ),
    Mutant(
        "a node that was down goes on as the actor that it was",
        DHT + "server/merging_coordinator.py",
        "self._bits(INCARNATION_BITS)",
        "self._bits(0)",
        CRASHES,
    ),
    Mutant(
        "a change that may have been made is asked for again",
        DHT + "client/routes.py",
        "    MergeKey: Retry.NEVER,\n",
        "    MergeKey: Retry.SAFE,\n",
    ),
    Mutant(
        "of two states of a value the newer is kept",
        DHT + "server/conflicts.py",
        "    if not is_merging(key):\n",
        "    if not is_merging(key) or before:\n",
    ),
    Mutant(
        "who listens anew is not told that something was missed",
        DHT + "change_buffer.py",
        "    def __init__(self) -> None:\n        self.missed = True\n",
        "    def __init__(self) -> None:\n        self.missed = False\n",
    ),
    Mutant(
        "a near cache keeps what it knew when a node was lost",
        DHT + "client/near_cache.py",
        "        self._found.clear()\n",
        "        self._found.copy()\n",
    ),
    Mutant(
        "a near cache goes on when no node speaks",
        DHT + "client/near_cache.py",
        "self._now() - self.heard_upto <= self._options.staleness",
        "self.heard_upto > 0",
    ),
    Mutant(
        "an index does not look again at what has changed",
        DHT + "server/secondary_index.py",
        "                    known.changed[key] = None\n",
        "                    known.changed.pop(key, None)\n",
    ),
    Mutant(
        "a repeated write to a database runs again",
        SQL + "applying/replica.py",
        "            outcome = known.outcomes.get(write.sequence)\n",
        "            outcome = None\n",
        CRASHES,
    ),
    Mutant(
        "a query runs before the file has what was committed",
        SQL + "service.py",
        "        if self.applied >= self._last or self.difference:\n            go_on()\n",
        "        if self.applied >= 0:\n            go_on()\n",
        "slow disk",
    ),
    Mutant(
        "a query of a database asks no quorum",
        SQL + "service.py",
        "        elif follows:\n",
        "        elif not follows:\n",
    ),
    Mutant(
        "a database's file is not synced before the log lets entries go",
        SQL + "applying/replica.py",
        "                self._sync(path)\n        except (apsw.Error, OSError) as error:\n",
        "                self._sync(path + path)\n        except (apsw.Error, OSError) as error:\n",
        BLACKOUTS,
    ),
    Mutant(
        "a commit is answered while the transaction before it may be lost",
        SQL + "writing/write_queue.py",
        "tell, served=turn.served))\n",
        "tell, served=turn.served))\n"
        "                tell(StatementsRan(request.id, self._last(), results))\n",
        CUTS,
    ),
    Mutant(
        "a transaction rolls back because of rows that may be lost",
        SQL + "writing/write_queue.py",
        "self._last(), results, bool(turn.served)))\n",
        "self._last(), results))\n",
        CUTS,
    ),
    Mutant(
        "a chunk of a file is not synced",
        FILES + "server/chunk_store.py",
        "                opened.sync()\n",
        "                pass\n",
        BLACKOUTS,
    ),
    Mutant(
        "a file is published though too few nodes have it",
        FILES + "client/upload.py",
        "        if len(chunk.holders) >= chunk.enough:\n",
        "        if len(chunk.holders) >= 0:\n",
    ),
    Mutant(
        "two clients create the same directory",
        FILES + "client/stage.py",
        "                for key in self._relied\n",
        "                for key in ()\n",
    ),
    Mutant(
        "the bytes of a file are deleted while it is written",
        FILES + "server/garbage_collector.py",
        "            return permit_key(claim.permit) not in machine.history.live\n",
        "            return True\n",
    ),
    Mutant(
        "nobody makes the copies that a file lacks",
        FILES + "server/repair.py",
        "        if extents != entry.extents:\n",
        "        if extents is None:\n",
    ),
    Mutant(
        "a step of a transaction acts before it is on record",
        TRANSACTIONS + "transaction.py",
        "        await self._record(number, part)\n",
        "        self._ledger.note(number, part)\n",
        "client killed,client cut off",
    ),
    Mutant(
        "a process decides about a transaction that it has lost",
        "ledger/ledger.py",
        "            conditions = (mod_revision(key) == self._revision, *when)\n",
        "            conditions = tuple(when)\n",
        "client paused,client cut off",
    ),
    Mutant(
        "the transactions of living processes are taken over",
        TRANSACTIONS + "takeover/search.py",
        "record.owner not in living and",
        "record.owner not in () and",
    ),
    Mutant(
        "messages of an undone transaction are sent",
        "ledger/duties.py",
        "        return not undo\n",
        "        return True\n",
    ),
    Mutant(
        "steps are undone in the order in which they ran",
        "protocol/commit/progress.py",
        "for turn in sorted(groups)]",
        "for turn in sorted(groups, reverse=True)]",
    ),
    Mutant(
        "a quota still counts files that were replaced",
        FILES + "client/quota_accounting.py",
        "growth.get(top, Usage()).minus(use_of(old))",
        "growth.get(top, Usage())",
    ),
    Mutant(
        "a repeated batch is appended again",
        STREAMS + "server/machine.py",
        "        if header.producer >= 0:\n",
        "        if header.producer >= 0 and header.attributes & batches.TRANSACTIONAL:\n",
        CRASHES,
    ),
    Mutant(
        "aborted batches reach consumers",
        STREAMS + "server/shard.py",
        "if request.committed and state.aborted:",
        "if False:",
    ),
    Mutant(
        "consumers read past an open transaction",
        STREAMS + "server/shard.py",
        "limit = state.stable if request.committed else state.end",
        "limit = state.end",
    ),
    Mutant(
        "a segment is named before it is synced",
        STREAMS + "server/segments.py",
        "                log.sync()\n",
        "",
        BLACKOUTS,
    ),
    Mutant(
        "compaction keeps the first message of a key",
        STREAMS + "server/compaction.py",
        "self._latest.get(_short(record.key), 0) > record.offset",
        "self._latest.get(_short(record.key), -1) == record.offset",
    ),
    Mutant(
        "a message is done before it is handled",
        STREAMS + "client/consumer.py",
        "    yield message\n",
        "    assignment.done = message.offset + 1; yield message\n",
    ),
    Mutant(
        "a consumer goes on after its transaction has failed",
        STREAMS + "client/consumer.py",
        "                if assignment.awaited:\n                    return\n",
        "",
    ),
    Mutant(
        "an entry that may yet commit is refused as not done",
        "hosting/proposals.py",
        "if failure.placed:",
        "if False:",
        CUTS,
    ),
    Mutant(
        "writes that share an entry get the first one's outcome",
        GROUPS + "batcher.py",
        "            start = end\n",
        "",
    ),
    Mutant(
        "a failed entry is answered with another one's outcomes",
        GROUPS + "batcher.py",
        "if refusal is None else refusal)",
        "if len(outcomes) >= end else refusal)",
        CUTS,
    ),
    Mutant(
        "a failed entry stays in flight for ever",
        GROUPS + "batcher.py",
        "self._in_flight -= 1\n",
        "self._in_flight -= refusal is None\n",
        CUTS,
    ),
    Mutant(
        "a group's log is dropped without a checkpoint of its files",
        GROUPS + "snapshots.py",
        "size = await self._replica.checkpoint(_base_of(meta))",
        "size = 1",
        CRASHES,
    ),
    Mutant(
        "a snapshot is acknowledged and not installed",
        GROUPS + "snapshots.py",
        "            await self._replica.install(_base_of(meta), self._store.read_chunks(meta))\n",
        "",
        CRASHES,
    ),
    Mutant(
        "a group's log is forgotten at a restart",
        GROUPS + "hosted_group.py",
        "self._recovered = events.log.recovered.pop(self.log_number, None)",
        "self._recovered = None",
        CRASHES,
    ),
    Mutant(
        "a new copy reads the log of the one that it replaces",
        GROUPS + "copies.py",
        "group | copy << SHIFT",
        "group",
        "flipped bit,kill -9,rolling restart",
    ),
    Mutant(
        "a write that a gateway sends again happens twice",
        TREE + "machine.py",
        "write.operations[session.writes - write.first :]",
        "write.operations",
        CUTS,
    ),
    Mutant(
        "a session's writes overtake those that were lost",
        TREE + "machine.py",
        " or write.first > session.writes:",
        ":",
        "message loss,overtaking messages,connection resets,leadership transfer",
    ),
    Mutant(
        "a reply comes before the event of its change",
        TREE + "machine.py",
        "            self._report()\n            listener.answered(token, result)\n",
        "            listener.answered(token, result)\n",
    ),
    Mutant(
        "ephemerals outlive their session",
        TREE + "machine.py",
        "at_once(self.tree.remove_all(sorted(self.tree.ephemerals.get(session, ()))))",
        "pass",
    ),
    Mutant(
        "a new leader gives sessions no full timeout",
        TREE + "server/expiry.py",
        "deadline or now + session.timeout_ms * MILLISECOND",
        "deadline or now + STALL_NS",
    ),
    Mutant(
        "a session's old connection still writes",
        TREE + "machine.py",
        "session is None or session.token != token or write",
        "session is None or write",
        CUTS,
    ),
)
