"""What each kind of request on each port needs, while accounts are enabled.

`OPEN` is served to everybody, `LOGIN` to every user, and `PERMISSION` only to those whose roles
allow it. What is served must not name the data of others.
"""

OPEN, LOGIN, PERMISSION = "nothing", "a login", "a permission"


def rows(**by_need: str) -> dict[str, str]:
    needs = {"anybody": OPEN, "users": LOGIN, "permitted": PERMISSION}
    return {
        kind.strip(): needs[need] for need, kinds in by_need.items() for kind in kinds.split(",")
    }


NEEDS = {
    "listen": rows(
        anybody="AskStatus, AskAccounts, AskChallenge, LogIn, ShowToken, CloseWatch, Recall",
        users="""AskMembers, AskLeases, AskAlarms, AskGossip, AskRing, AskHealth, GrantLease,
            AskMaps, OfferLine, AttachLine""",
        permitted="""Vouch, Write, ReadAll, KeepAlive, TimeToLive, OpenWatch, ChangeMembers,
            TransferLeadership, SaveSnapshot, PlaceNode, SetCopies,
            Put, Delete, DeleteRange, Commit, Enqueue, RevokeLease, Compact, RaiseAlarm,
            DisarmAlarm, RaiseRevision, ExpireLeases, CheckpointLeases, ExpireSessions, SetSystem,
            EnableAccounts, DisableAccounts, AddUser, DeleteUser, ChangePassword, GrantRole,
            RevokeRole, AddRole, DeleteRole, GrantPermission, RevokePermission,
            PutKeys, GetKeys, ChangeKey, ResolveKey, ReadSerialKey, ScanKeys, RepairMaps, MergeKey,
            AskChanges, UpdateKey, JoinKey, FindKeys, ListMaps, DropMap,
            RunStatements, RunInTransaction, OpenStream, ReadStream, AskChangedRows, ListDatabases,
            DeleteDatabase, SetDatabaseCopies, ControlLoad, WriteUpload, FinishUpload, InspectCopy,
            ExportCopy, PinState, SavePinned, UnpinState, CheckCopies, RecoverDatabase,
            WriteChunk, ReadChunk, DropChunks, DescribeDisk, LocateFile, SharePiece, TakePiece,
            streams.Write, Fetch, Inspect, DescribeTopics, CreateTopic, AlterTopic, DeleteTopic,
            RecoverShard,
            ReadZnode, PutZnode, DeleteZnode, PinZnodes, ReadPinned, UnpinZnodes, StageZnodes,
            PublishZnodes, RecoverTree""",
    ),
    "etcd": rows(
        anybody="""Auth/AuthStatus, Auth/Authenticate, Health/Check, Health/Watch,
            ServerReflection/ServerReflectionInfo, Maintenance/Status""",
        users="""Lease/LeaseGrant, Lease/LeaseLeases, Cluster/MemberList""",
        permitted="""KV/Range, KV/Put, KV/DeleteRange, KV/Txn, KV/Compact, Watch/Watch,
            Lease/LeaseRevoke, Lease/LeaseTimeToLive, Lease/LeaseKeepAlive,
            Cluster/MemberAdd, Cluster/MemberRemove, Cluster/MemberUpdate, Cluster/MemberPromote,
            Maintenance/Alarm, Maintenance/Defragment, Maintenance/Hash, Maintenance/HashKV,
            Maintenance/MoveLeader, Maintenance/Downgrade, Maintenance/Snapshot,
            Auth/AuthEnable, Auth/AuthDisable, Auth/UserAdd, Auth/UserGet, Auth/UserList,
            Auth/UserDelete, Auth/UserChangePassword, Auth/UserGrantRole, Auth/UserRevokeRole,
            Auth/RoleAdd, Auth/RoleGet, Auth/RoleList, Auth/RoleDelete, Auth/RoleGrantPermission,
            Auth/RoleRevokePermission, Lock/Lock, Lock/Unlock, Election/Campaign,
            Election/Proclaim, Election/Leader, Election/Resign, Election/Observe""",
    ),
    "kafka": rows(
        anybody="ApiVersions, SaslHandshake, SaslAuthenticate",
        users="""ListGroups, ListTransactions, DescribeCluster, DescribeLogDirs,
            ListPartitionReassignments""",
        permitted="""Produce, Fetch, ListOffsets, Metadata, OffsetCommit, OffsetFetch,
            FindCoordinator, JoinGroup, Heartbeat, LeaveGroup, SyncGroup, DescribeGroups,
            CreateTopics, DeleteTopics, DeleteRecords, InitProducerId, OffsetForLeaderEpoch,
            AddPartitionsToTxn, AddOffsetsToTxn, EndTxn, WriteTxnMarkers, TxnOffsetCommit,
            DescribeConfigs, AlterConfigs, CreatePartitions, DeleteGroups,
            ElectLeaders, IncrementalAlterConfigs, OffsetDelete, DescribeProducers,
            DescribeTransactions""",
    ),
    "s3": rows(
        permitted="""GET /,
            PUT /b, HEAD /b, DELETE /b, POST /b, GET /b, GET /b list-type, GET /b versions,
            GET /b uploads, POST /b delete, GET /b location, GET /b versioning, PUT /b versioning,
            GET /b object-lock, PUT /b object-lock, GET /b acl, PUT /b acl, GET /b policy,
            PUT /b policy, DELETE /b policy, GET /b cors, PUT /b cors, DELETE /b cors,
            GET /b lifecycle, PUT /b lifecycle, DELETE /b lifecycle, GET /b tagging, PUT /b tagging,
            DELETE /b tagging, DELETE /b publicAccessBlock,
            GET /b encryption, GET /b ownershipControls, GET /b publicAccessBlock,
            GET /b replication, GET /b website,
            GET /b/k, HEAD /b/k, PUT /b/k, PUT /b/k x-amz-copy-source, DELETE /b/k,
            GET /b/k attributes, GET /b/k acl, PUT /b/k acl, GET /b/k tagging, PUT /b/k tagging,
            DELETE /b/k tagging, GET /b/k retention, PUT /b/k retention, GET /b/k legal-hold,
            PUT /b/k legal-hold, POST /b/k uploads, PUT /b/k uploadId,
            PUT /b/k uploadId x-amz-copy-source, GET /b/k uploadId, POST /b/k uploadId,
            DELETE /b/k uploadId""",
    ),
    "libsql": rows(
        users="""get_autocommit, store_sql, close_sql, open_stream, close_stream, fetch_cursor,
            close_cursor""",
        permitted="execute, batch, sequence, describe, open_cursor",
    ),
    "libsql over http": rows(
        users="get_autocommit, store_sql, close_sql, close",
        permitted="execute, batch, sequence, describe, cursor",
    ),
    "console": rows(
        anybody="LogIn",
        users="""ShowTimeline, ShowSamples, ShowHealth, FollowWrites, ShowAccounts, ListMaps,
            ShowRing, ListDatabases, ListTopics, ListConsumerGroups, ListQueues, ListTasks""",
        permitted="""ControlNode, OpenTransfer, ListKeys, ListFolder, ReadKey, ListVersions,
            WriteKey, DeleteKey, ListRecipes, ShowRecipe, EndHold, DecideElement, DropMap,
            RepairMaps, DropDatabase, ListTables, RunSql, ListFiles, MakeDirectory, RemovePath,
            RenamePath, ShowMessages, DeleteTopic, ListZnodes, ShowZnode,
            ListTransactions, ShowTransaction, DecideTransaction, SwitchAccounts, ChangeUser,
            ChangeRole, GrantPermission, RevokePermission, ShowTask, DecideTask""",
    ),
    "monitoring": rows(anybody="/health, /ready, /version, /status, /metrics"),
    # Its clients have no accounts, but ACLs.
    "zookeeper": rows(
        anybody="""PING, SYNC, AUTH, CLOSE, WHO_AM_I, GET_EPHEMERALS, RECONFIG, ADD_WATCH,
            CHECK_WATCHES, REMOVE_WATCHES, SET_WATCHES, SET_WATCHES2""",
        permitted="""EXISTS, GET_DATA, GET_ACL, GET_CHILDREN, GET_CHILDREN2,
            GET_ALL_CHILDREN_NUMBER, MULTI_READ, CREATE, CREATE2, CREATE_CONTAINER, CREATE_TTL,
            DELETE, SET_DATA, SET_ACL, CHECK, MULTI""",
    ),
}
