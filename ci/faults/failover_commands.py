"""The command lines that ci/faults/failover.py runs while a member is broken, and their expected results.

A line that begins with `v2` uses API version 2. Names in braces are variables: `id` is unique for each route, `good` is
the URL of a healthy member, and each named group of an earlier pattern in the same script is one too.
"""

from typing import NamedTuple


class Step(NamedTuple):
    line: str
    pattern: str = ""
    codes: tuple[int, ...] = (0,)
    stdin: str = ""


# These scripts run concurrently: directly, through the gRPC proxy and through the gateway.
ON_EVERY_ROUTE = [
    [
        Step("put {id} 1", "OK"),
        Step("txn", "SUCCESS", stdin='version("{id}") = "1"\n\nput {id} 2\n\n\n'),
        Step("get {id} -w json", '"version":2'),
        Step("get after-fault --consistency=s", "yes"),
        Step("del {id}", "^1"),
        Step("history {id}", r"^(?P<deletion>\d+)  deleted"),
        Step("diff {id} --revisions {deletion}", '^deleted  {id}  "2"'),
        Step("undo {id} --revisions {deletion} --apply", "Done: 1 restored"),
        Step("edit {id}", "OK"),
        Step("get {id}", "^edited-2$"),
        Step("ls after-fault", "1  after-fault"),
        Step("export after-fault --exact", r"(?s)\A(?P<export>.*yes.*keys.:1}})"),
        Step("import - --dest-prefix {id}-imported", "Done: 1 created", stdin="{export}"),
        Step("mv {id}-imported {id}-moved", "Done: 1 moved"),
        Step("lease grant 600", r"lease (?P<lease>\w+) granted"),
        Step("lease timetolive {lease}", "remaining"),
        Step("lease keep-alive --once {lease}", "keepalived"),
        Step("lease list", "found"),
        Step("lease revoke {lease}", "revoked"),
        Step("lock {id} -- echo locked", "locked"),
        Step("alarm list"),
        Step("alarm disarm"),
        Step("member list", "m2"),
        Step("usage after-fault", "LARGEST KEYS|runs etcd", (0, 1)),
    ],
    [
        Step("role add {id}"),
        Step("role grant-permission {id} read key"),
        Step("role get {id}", "key"),
        Step("role list", "{id}"),
        Step("user add {id}:password"),
        Step("user passwd {id} --interactive=false", stdin="other\n"),
        Step("user grant-role {id} {id}"),
        Step("user get {id}", "Roles: {id}"),
        Step("user list", "{id}"),
        Step("user revoke-role {id} {id}"),
        Step("user delete {id}"),
        Step("role revoke-permission {id} key"),
        Step("role delete {id}"),
        Step("auth status", "Authentication Status"),
    ],
]

# A command that addresses each endpoint may fail because of the broken member, but must report the others.
EACH = (0, 1)
DIRECT = [
    [Step("endpoint health", "{good} is healthy", EACH)],
    [Step("endpoint status --cluster", "^{good}, ", EACH)],
    [Step("endpoint hashkv --cluster", "^{good}, ", EACH)],
    [Step("endpoint metrics", "# endpoint {good}", EACH)],
    [Step("defrag --cluster", r"Finished defragmenting etcd member\[{good}", EACH)],
    [Step("status", "^Leader (?!{victim})")],
    [Step("top --count 1 --interval 100ms", "^Per second on|does not support top", EACH)],
    [Step("config show", "is not shown|differ|runs etcd", EACH)],
    # doctor also reports this test's unsafe flag for each member that responds.
    [Step("doctor", "^(?!.*strict-reconfig-check).*{victim}", (1, 2))],
    [Step("context set {id}"), Step("context update {id}", "is unchanged")],
    [
        Step("quota set /{id}/ 1MiB", "Quota set|runs etcd", (0, 1)),
        Step("quota list", "/{id}/|runs etcd", (0, 1)),
        Step("quota remove /{id}/", "Quota removed|runs etcd", (0, 1)),
    ],
    [
        Step("config set quota-backend-bytes=8GiB", "have a quota|runs etcd", (0, 1)),
        Step("config unset quota-backend-bytes", "uses its own|runs etcd", (0, 1)),
    ],
    # A real run would discard the history that the other scripts read.
    [Step("reclaim --dry-run", "^Would discard")],
    [Step("migrate status", "{victim}", (0, 1, 2))],
    [Step("upgrade finalize", "Nothing to finalize|does not report its feature level", EACH)],
    [Step(f"archive {job}", "without --archive|runs etcd", (1,)) for job in ("base", "expire")],
    [Step("archive end-encryption", "not encrypted|runs etcd|until all members are running and upgraded", EACH)],
    [Step("v2 cluster-health", "got healthy result from {good}", (5,))],
    [
        Step("compaction --physical 2", "compacted"),
        # The cluster's refusal shows that these commands have reached it.
        Step("check perf --prefix after-fault", "has keys", (3,)),
        Step("check datascale --prefix after-fault", "has keys", (3,)),
        Step("downgrade validate 1.0", "invalid downgrade target", (1,)),
        Step("downgrade enable 1.0", "invalid downgrade target", (1,)),
        Step("downgrade cancel", "(?i)no inflight downgrade|cancel success", EACH),
    ],
    [
        Step("v2 mkdir /d"),
        # etcd 3.5 answers this update with an error.
        Step("v2 updatedir /d --ttl 600", r"\A\Z|nodePath /1/d : Not a file", (0, 4)),
        Step("v2 setdir /d/e"),
        Step("v2 mk /d/k one"),
        Step("v2 update /d/k two"),
        Step("v2 set /d/k three --swap-with-value two"),
        Step("v2 get /d/k --quorum", "three"),
        Step("v2 ls", "/d"),
        Step("v2 rm /d/k"),
        Step("v2 rmdir /d/e"),
        Step("v2 member list", "isLeader=true"),
    ],
    [
        Step("v2 role add reader"),
        Step("v2 user add ann:password"),
        Step("v2 role grant reader --path /k --read"),
        Step("v2 user grant ann --roles reader"),
        Step("v2 role get reader", "/k"),
        Step("v2 role list", "reader"),
        Step("v2 user get ann", "reader"),
        Step("v2 user list", "ann"),
        Step("v2 user passwd ann", stdin="other\n"),
        Step("v2 user revoke ann --roles reader"),
        Step("v2 role revoke reader --path /k --read"),
        Step("v2 user remove ann"),
        Step("v2 role remove reader"),
    ],
]

# This script would disturb the others, so it runs after them.
LAST = [
    Step("snapshot save {directory}/last.db"),
    Step("restore {directory}/last.db --yes --pause 1s --save-dir {directory}", "To undo this|runs etcd", (0, 1)),
    Step("member can-stop {good_id}", "must not stop", (1,)),
    Step("member add new --learner --peer-urls=unix://localhost:8", r"Member +(?P<new>\w+) added"),
    Step("member promote {new}", "in sync with leader", (1,)),
    Step("member update {new} --peer-urls=unix://localhost:8"),
    Step("member remove {new}"),
    Step("move-leader {good_id}", "Leadership transferred"),
    Step("auth enable"),
    Step("--user=root:secret auth disable"),
    Step("v2 member add twin unix://localhost:1", "exists", (1,)),
    Step("v2 member update {victim_id} unix://localhost:9"),
    Step("v2 auth enable", "Enabled|already enabled", EACH),
    Step("v2 --username=root:secret auth disable"),
    Step("v2 member remove {victim_id}"),
]

# These commands start before the fault, and must outlast it.
LASTING_ON_EVERY_ROUTE = {
    "lock": "lock held/{id}-lock --ttl {ttl}",
    "elect": "elect held/{id}-elect candidate",
    "keep-alive": "lease keep-alive {lease}",
    "waiter": "lock {id}-queue --ttl {ttl}",
    "observer": "elect --listen observed",
    "watch": "watch --prefix events/ --rev 1",
    "mirror": "make-mirror --prefix events/ --dest-prefix {id}-mirror/ {endpoints}",
}
LASTING_DIRECT = {
    "v2-watch": "v2 watch --forever --after-index 1 /event",
    "v2-exec-watch": "v2 exec-watch --after-index 1 /event -- printenv ETCD_WATCH_VALUE",
    "backup": "snapshot save backups --every 2s --keep 100",
}

# The commands and groups that do not use --endpoints.
OFFLINE = {
    "archive check",
    "archive export",
    "archive list",
    "archive verify",
    "cert",
    "completion",
    "context delete",
    "context list",
    "context show",
    "context use",
    "fault",
    "hashkv",
    "help",
    "kubernetes",
    "migrate",
    "options",
    "snapshot export",
    "snapshot restore",
    "snapshot status",
    "survivor",
    "v2 backup",
    "version",
}
