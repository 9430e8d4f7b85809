// The types that several modules share. This file has no code.
//
// The gateway writes 64-bit numbers as decimal strings, and omits fields that have their default value. The page keeps
// such numbers as strings or converts them to `bigint`, because a `number` has only 53 bits.

/**
 * A sequence of bytes, as a string with one character per byte. Such strings sort as the store sorts keys.
 * @typedef {string} Bytes
 */

/**
 * The content of `config.json`.
 * @typedef {object} Config
 * @property {string} version
 * @property {boolean} playground Whether `quorate dev` serves the page.
 * @property {string[]} origins The other origins that the content security policy allows.
 */

/**
 * @typedef {{cluster_id?: string, member_id?: string, revision?: string}} Header
 * @typedef {object} KeyValue
 * @property {string} key In base64.
 * @property {string} [value] In base64.
 * @property {string} [create_revision]
 * @property {string} mod_revision
 * @property {string} [version]
 * @property {string} [lease]
 * @typedef {{header: Header, kvs?: KeyValue[], more?: boolean, count?: string}} RangeReply
 * @typedef {{type?: 'DELETE', kv: KeyValue}} WatchEvent
 * @typedef {{ID: string, name?: string, clientURLs?: string[], isLearner?: boolean}} ListedMember
 * @typedef {{permType?: 'WRITE' | 'READWRITE', key?: string, range_end?: string}} Permission
 */

/**
 * @typedef {object} Status
 * @property {Header} header
 * @property {string} [leader]
 * @property {string} [raftTerm]
 * @property {string} [raftIndex]
 * @property {string} [raftAppliedIndex]
 * @property {string} [dbSize]
 * @property {string} [dbSizeInUse]
 * @property {string} [dbSizeQuota]
 * @property {string[]} [errors]
 * @property {boolean} [isLearner]
 */

/**
 * The space that the keys below a prefix use.
 * @typedef {object} UsageEntry
 * @property {string} [name] In base64.
 * @property {boolean} [truncated]
 * @property {string} [keys]
 * @property {string} [live_bytes]
 * @property {string} [history_bytes]
 * @property {string} [limit_bytes] The limit of a quota for exactly these keys.
 */

/**
 * A prefix quota.
 * @typedef {object} Quota
 * @property {string} [prefix] In base64.
 * @property {boolean} [each] Whether each child of the prefix has its own limit.
 * @property {string} limit_bytes
 * @property {string} [largest] The prefix, or with `each` its largest child. In base64.
 * @property {string} [used_bytes] The use of `largest`.
 */

/**
 * The reply of each call that the page makes, by its path under `/v3/`.
 * @typedef {{
 *   'auth/authenticate': {token: string},
 *   'auth/role/get': {perm?: Permission[]},
 *   'auth/role/list': {roles?: string[]},
 *   'auth/status': {header: Header, enabled?: boolean, authRevision?: string},
 *   'auth/user/get': {roles?: string[]},
 *   'auth/user/list': {users?: string[]},
 *   'cluster/member/list': {header: Header, members?: ListedMember[]},
 *   'kv/deleterange': {header: Header},
 *   'kv/put': {header: Header},
 *   'kv/range': RangeReply,
 *   'kv/txn': {header: Header, succeeded?: boolean, responses?: {response_range?: RangeReply}[]},
 *   'lease/revoke': {header: Header},
 *   'lease/timetolive': {TTL?: string, grantedTTL?: string},
 *   'maintenance/status': Status,
 *   'quorate/flags': object,
 *   'quorate/quota/list': {quotas?: Quota[]},
 *   'quorate/usage': {revision: string, total: UsageEntry, prefixes?: UsageEntry[]},
 * }} Replies
 */

/**
 * A member's process under `quorate dev`.
 * @typedef {object} Process
 * @property {string} name
 * @property {string} client_url
 * @property {'running' | 'paused' | 'stopped'} state
 * @property {boolean} partitioned
 * @property {number | null} pid
 * @property {string | null} [error] Why the process exited by itself.
 */

/**
 * A member is `unobserved` if it appears to be running, but the page cannot read its status.
 * @typedef {'leader' | 'follower' | 'learner' | 'leaderless' | 'starting' | 'paused' | 'stopped' | 'unreachable'
 *   | 'unobserved'} Role
 */

/**
 * @typedef {object} Member
 * @property {string} id Empty until it is known.
 * @property {string} name
 * @property {string} url
 * @property {Role} role
 * @property {boolean} isLearner
 * @property {Status | undefined} status
 * @property {bigint | undefined} lag The number of committed entries that the member has not applied.
 * @property {string} problem Why there is no status.
 * @property {Process | undefined} process
 */

/**
 * @typedef {object} Cluster
 * @property {Member[]} members
 * @property {Member | undefined} leader
 * @property {Status | undefined} status The most recent status of any member.
 * @property {{kind: string, member: string}[]} alarms
 * @property {{tone: Tone, label: string, detail: string}} health
 */

/** @typedef {'good' | 'warn' | 'bad' | 'accent' | 'plain' | 'info'} Tone */

/**
 * A part of the page that lives until its abort signal fires.
 * @typedef {object} View
 * @property {HTMLElement} element
 * @property {(parameters: URLSearchParams) => void} [navigate] Called whenever the parameters in the address change.
 */

export {};
