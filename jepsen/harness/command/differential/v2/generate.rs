//! Generates random v2 scripts.

use quorate_core::rng::Rng;
use serde_json::json;

use super::Step;
use super::client::{FORM, JSON, PADDING, ROOT, Request};

/// The names of all hidden nodes that scripts write.
pub(crate) const HIDDEN: [&str; 2] = ["_d", "_k"];

/// No name in these two lists is a prefix of another. See "prefix-siblings" in justified.rs.
const DIRECTORIES: &[&str] = &["a", "a", "b", HIDDEN[0]];
const KEYS: &[&str] = &["x", "x", "y", HIDDEN[1]];
#[rustfmt::skip]
const UNUSUAL_NAMES: &[&str] = &[
    "ab", "a-b", "a.b", "a0", "A", "a%20b", "a+b", "a%2Fx", "%78", "a%3Fb", "a%25", "a;b=c", "x_", "*", "...", "1",
    "%3Cb%3E%26", "%22%5C", "%D0%BA%D0%BB%D1%8E%D1%87", "%E2%80%A8", "%01", "x/y", "$padded",
];
const UNCLEAN_NAMES: &[&str] = &["/x", "./x", "b/../x", "x//", "."];
#[rustfmt::skip]
const UNUSUAL_VALUES: &[&str] = &[
    "", "a+b%20c%2B", "%3Cb%3E%26%27", "%22%5C%2F", "%0A%0D%09%08%0C%00%1F%7F", "%D0%BA%F0%9F%98%80", "%E2%80%A8%E2%80%A9",
    "a=b", "%7B%22a%22:1%7D", "%FF",
];
const BOOLEANS: &[&str] =
    &["true", "true", "true", "false", "false", "1", "0", "t", "F", "TRUE", "False", "", "yes", "tRUE"];
const FLAGS: &[&str] = &["recursive", "sorted", "dir", "quorum", "stream", "noValueOnSuccess", "prevExist", "refresh"];
const BAD_NUMBERS: &[&str] = &["", "-1", "1.5", "x", "%2B5", "+5", "0x10", "1_0", "18446744073709551616"];
/// No script runs long enough for these to expire.
const TTLS: &[&str] = &["5000", "05000", "100000", "5000000000"];
const METHODS: &[&str] = &["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH", "OPTIONS"];
const USERS: &[&str] = &["alice", "alice", "bob", "root"];
const ROLES: &[&str] = &["one", "one", "two", "guest", "root"];
const PATTERNS: &[&str] = &["/*", "*", "/a*", "/a/*", "/a", "/x", "/a/x", "/b/*", "/<&>"];
const CREDENTIALS: &[&str] =
    &[ROOT, "alice:first", "alice:first", "alice:second", "bob:first", "root:", "nobody:first", "root"];

/// Returns the script of `seed`. Consecutive pairs of seeds take turns at testing one of the slow features.
pub(super) fn script(seed: u64, members: usize, ops: usize) -> Vec<Step> {
    let mut generator = Generator::new(Rng::new(seed));
    let feature = seed / 2 % 4;
    let has_auth = feature == 1;
    // Scripts with users are shorter, because etcd runs bcrypt for each request that has credentials.
    let ops = if has_auth { ops / 3 } else { ops };
    let mut script = Vec::new();
    for at in 0..ops {
        match feature {
            0 if at == ops / 2 && members > 1 => script.extend(member_changes().map(Step::Send)),
            1 if at == ops / 2 => {
                script.extend(reader().into_iter().chain(enable_auth()).map(Step::Send));
                let grant = json!({"role": "guest", "grant": {"kv": {"read": [PADDING], "write": [PADDING]}}});
                let revoke = json!({"role": "guest", "revoke": {"kv": {generator.pick(&["read", "write"]): ["/*"]}}});
                script.extend([grant, revoke].map(|change| Step::Send(auth("roles/guest", change))));
            }
            2 if at % 100 == 50 => script.push(Step::Expire(generator.short_lived())),
            3 if at == ops / 3 => script.push(Step::Fill(900 + generator.rng.below(100))),
            _ => {}
        }
        let mut request = match generator.rng.below(50) {
            0 => {
                script.push(Step::CloseWatches);
                continue;
            }
            1 if members > 1 => {
                script.push(Step::Switch(generator.pick(&[0, 1, 2]) % members));
                continue;
            }
            1..7 => generator.watch(),
            7..11 => generator.cluster(),
            11..25 if has_auth => generator.auth(),
            _ => generator.keys(),
        };
        if has_auth && at >= ops / 2 && generator.rng.chance(1, 3) {
            request.credentials = Some(generator.pick(CREDENTIALS));
        }
        script.push(Step::Send(request));
    }
    script.push(Step::Send(Request::new("GET", "/v2/keys?recursive=true&sorted=true").with_credentials(ROOT)));
    script.push(Step::CloseWatches);
    script
}

/// Returns the requests that create the user alice, who may read below `/a`.
pub(crate) fn reader() -> [Request; 3] {
    [
        auth("roles/reader", json!({"role": "reader", "permissions": {"kv": {"read": ["/a*"], "write": ["/a/x"]}}})),
        auth("users/alice", json!({"user": "alice", "password": "first"})),
        auth("users/alice", json!({"user": "alice", "grant": ["reader"]})),
    ]
}

/// Returns the requests that create root and enable authentication.
pub(crate) fn enable_auth() -> [Request; 2] {
    [auth("users/root", json!({"user": "root", "password": "first"})), auth("enable", "")]
}

fn auth(path: &str, body: impl ToString) -> Request {
    Request::new("PUT", format!("/v2/auth/{path}")).with_json(body).with_credentials(ROOT)
}

/// Adds, updates and removes a member that never starts. The sequence is fixed, because etcd derives the ID from the URL
/// and the current second, so the response to adding a URL again depends on timing.
fn member_changes() -> impl Iterator<Item = Request> {
    let list = ("GET", "", "");
    let changes = [
        ("POST", "", "$unused0"),
        list,
        ("POST", "", "$peer0"),
        ("PUT", "/$added", "$peer1"),
        ("PUT", "/$added", "$unused1"),
        list,
        ("DELETE", "/$added", ""),
        ("DELETE", "/$added", ""),
        ("PUT", "/$added", "$unused1"),
        list,
    ];
    changes.into_iter().map(|(method, id, url)| {
        Request::new(method, format!("/v2/members{id}")).with_json(json!({"peerURLs": [format!("http://{url}")]}))
    })
}

/// Generates single requests. They may contain the placeholders that [`with_index`] replaces.
pub(crate) struct Generator {
    pub(crate) rng: Rng,
    /// The paths of the last request for a key, and of the last request for a directory.
    last_paths: [String; 2],
}

/// Replaces `$index` with `index`, `$index-N` and `$index+N` with nearby indexes of at least `lowest`, and `$padded` with
/// the name of the in-order key that has this index.
pub(crate) fn with_index(request: &Request, index: u64, lowest: u64) -> Request {
    let replace = |text: &str| {
        let mut parts = text.split("$index");
        let mut replaced = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (offset, rest) = part.split_at(part.find('&').unwrap_or(part.len()));
            replaced += &format!("{}{rest}", index.saturating_add_signed(offset.parse().unwrap_or(0)).max(lowest));
        }
        replaced.replace("$padded", &format!("{index:020}"))
    };
    Request { target: replace(&request.target), body: replace(&request.body), ..request.clone() }
}

impl Generator {
    pub(crate) fn new(rng: Rng) -> Self {
        Self { rng, last_paths: ["/x".into(), "/a".into()] }
    }

    pub(crate) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[usize::try_from(self.rng.below(choices.len() as u64)).expect("it is below a length")]
    }

    /// Returns a request to `/v2/keys` that is not a watch.
    pub(crate) fn keys(&mut self) -> Request {
        let (value, ttl) = (format!("value={}", self.value()), format!("ttl={}", self.pick(TTLS)));
        let (value, ttl) = (value.as_str(), ttl.as_str());
        let compare = self.pick(&["prevValue=1", "prevValue=2", "prevIndex=$index", "prevValue=1&prevIndex=$index"]);
        // Each of the optional parameters is sent in a third of the requests.
        let (method, is_directory, required, optional): (_, _, &[&str], &[&str]) = match self.rng.below(24) {
            0..6 => ("PUT", false, &[value], &[ttl]),
            6 => ("PUT", false, &[value, "prevExist=false"], &[ttl]),
            7 => ("PUT", false, &[value, "prevExist=true"], &[ttl]),
            8 | 9 => ("PUT", false, &[value, compare], &[ttl, "prevExist=true"]),
            10 => ("PUT", false, &["refresh=true", ttl], &["prevExist=true", compare]),
            11 => ("PUT", true, &["dir=true"], &[ttl, "prevExist=false"]),
            12 => ("PUT", true, &["dir=true", "prevExist=true"], &[ttl, "refresh=true"]),
            13 | 14 => ("POST", true, &[value], &[ttl, "dir=true"]),
            15 => ("DELETE", false, &[], &["dir=true"]),
            16 => ("DELETE", false, &[compare], &[]),
            17 => ("DELETE", true, &[], &["dir=true", "recursive=true"]),
            18 | 19 => ("GET", false, &[], &["quorum=true"]),
            20..23 => ("GET", true, &[], &["recursive=true", "sorted=true", "quorum=true"]),
            _ => (self.pick(METHODS), self.rng.chance(1, 2), &[], &[value]),
        };
        let mut parameters: Vec<String> = required.iter().map(|&it| it.into()).collect();
        parameters.extend(optional.iter().filter(|_| self.rng.chance(1, 3)).map(|&it| it.into()));
        if method != "GET" && self.rng.chance(1, 50) {
            parameters.push(format!("wait={}", self.pick(BOOLEANS)));
        }
        // A condition can hold only for a node that exists, so such requests mostly repeat the last path.
        let is_conditional = required.contains(&compare) || required.contains(&"refresh=true");
        let kind = usize::from(is_directory != self.rng.chance(1, 30));
        if self.rng.chance(if is_conditional { 1 } else { 4 }, 6) {
            self.last_paths[kind] = self.path(kind == 1);
        }
        let path = self.last_paths[kind].clone();
        self.encode(method, &path, parameters)
    }

    /// Returns a write with a TTL of at most one second.
    pub(crate) fn short_lived(&mut self) -> Request {
        let (path, parameters) = match self.rng.below(4) {
            0 => (self.last_paths[0].clone(), "refresh=true"),
            1 => (self.directory() + "/a", "dir=true"),
            _ => (self.directory() + "/x", "value=1"),
        };
        Request::new("PUT", format!("/v2/keys{path}?{parameters}&ttl={}", self.rng.below(2)))
    }

    fn watch(&mut self) -> Request {
        let mut path = self.directory();
        let mut parameters =
            vec![format!("wait={}", if self.rng.chance(1, 10) { self.pick(BOOLEANS) } else { "true" })];
        if self.rng.chance(1, 3) {
            path = format!("{path}/{}", self.pick(KEYS));
        }
        parameters
            .extend(["recursive=true", "stream=true"].into_iter().filter(|_| self.rng.chance(1, 2)).map(Into::into));
        match self.rng.below(8) {
            0 | 1 => parameters.push(format!("waitIndex=$index-{}", self.rng.below(40))),
            2 => parameters.push(format!("waitIndex=$index+{}", self.rng.below(10))),
            3 => parameters.push(format!("waitIndex=$index-{}", 998 + self.rng.below(4))),
            // At the root, this would return the first write of the padding key, whose index differs.
            4 if !path.is_empty() => parameters.push("waitIndex=1".into()),
            _ => {}
        }
        self.encode("GET", &path, parameters)
    }

    /// Adds unusual parameters, and distributes all of them between the query and the body.
    fn encode(&mut self, method: &'static str, path: &str, mut parameters: Vec<String>) -> Request {
        while self.rng.chance(1, 5) {
            let parameter = self.unusual_parameter();
            parameters.insert(self.pick(&[0, parameters.len()]), parameter);
        }
        let quarters_in_body = if matches!(method, "PUT" | "POST") { self.pick(&[0, 2, 4, 4]) } else { 0 };
        let quarters_in_body = if self.rng.chance(1, 40) { 2 } else { quarters_in_body };
        let (body, query): (Vec<_>, Vec<_>) =
            parameters.into_iter().partition(|_| self.rng.chance(quarters_in_body, 4));
        let content_type = match self.rng.below(40) {
            _ if body.is_empty() => None,
            0 => self.pick(&[None, Some(JSON), Some("text/plain")]),
            1 => Some("Application/X-WWW-Form-Urlencoded; charset=UTF-8"),
            _ => Some(FORM),
        };
        let slash = if self.rng.chance(1, 10) { "/" } else { "" };
        let target = format!("/v2/keys{path}{slash}{}{}", if query.is_empty() { "" } else { "?" }, query.join("&"));
        // A body may also contain text that is not encoded.
        Request { method, target, content_type, body: body.join("&").replace("%D0%BA", "к"), credentials: None }
    }

    fn unusual_parameter(&mut self) -> String {
        match self.rng.below(16) {
            0..8 => format!("{}={}", self.pick(FLAGS), self.pick(BOOLEANS)),
            8 | 9 => format!("{}={}", self.pick(&["ttl", "prevIndex", "waitIndex"]), self.pick(BAD_NUMBERS)),
            10 => format!("{}={}", self.pick(&["prevIndex", "waitIndex"]), self.pick(&["0", "18446744073709551615"])),
            11 => format!("ttl={}", self.pick(TTLS)),
            12 => format!("value={}", self.value()),
            13 | 14 => format!("prevValue={}", self.pick(&["", "1", "%3Cb%3E%26%27"])),
            _ => self
                .pick(&["", "=", "dir", "value", "other=1", "Dir=true", "%64ir=true", "a=%zz", "a=%4", "a;b"])
                .into(),
        }
    }

    fn directory(&mut self) -> String {
        (0..self.pick(&[0, 1, 1, 2])).flat_map(|_| ["/", self.pick(DIRECTORIES)]).collect()
    }

    fn path(&mut self, is_directory: bool) -> String {
        let names = match self.rng.below(50) {
            0 => UNCLEAN_NAMES,
            1..8 => UNUSUAL_NAMES,
            8 | 9 => return format!("{}/$padded", self.last_paths[1]),
            10..20 if is_directory => return self.directory(),
            _ if is_directory => DIRECTORIES,
            _ => KEYS,
        };
        format!("{}/{}", self.directory(), self.pick(names))
    }

    fn value(&mut self) -> String {
        match self.rng.below(30) {
            0 => "v".repeat(3000),
            1..8 => self.pick(UNUSUAL_VALUES).into(),
            _ => self.pick(&["1", "2"]).into(),
        }
    }

    /// Returns a request for members or statistics that changes nothing.
    fn cluster(&mut self) -> Request {
        #[rustfmt::skip]
        let path = self.pick(&[
            "members", "members", "members/", "members/leader", "members/abc", "members/xyz", "members/a/b", "machines",
            "machines/", "stats/self", "stats/leader", "stats/store", "stats", "stats/other", "keysx", "", "auth/enable",
        ]);
        let method = if path == "auth/enable" || self.rng.chance(1, 2) { "GET" } else { self.pick(METHODS) };
        let request = Request::new(method, format!("/v2/{path}"));
        match self.rng.below(6) {
            _ if !matches!(method, "PUT" | "POST") => request,
            0 => Request { content_type: self.pick(&[None, Some(FORM)]), ..request },
            1 | 2 => {
                request.with_json(self.pick(&["", "{", "{}", r#"{"peerURLs":[]}"#, r#"{"peerURLs":["ftp://$peer0"]}"#]))
            }
            _ => request.with_json(r#"{"peerURLs":["http://$peer0"]}"#),
        }
    }

    /// Returns a request to `/v2/auth`.
    pub(crate) fn auth(&mut self) -> Request {
        let (user, role, change) = (self.pick(USERS), self.pick(ROLES), self.pick(&["grant", "grant", "revoke"]));
        let password = if user == "root" { "first" } else { self.pick(&["first", "first", "second", ""]) };
        let (read, write) = (self.pick(PATTERNS), self.pick(PATTERNS));
        let rights = match self.rng.below(4) {
            0 => json!({"kv": {"read": [read]}}),
            1 => json!({"kv": {"read": [], "write": [write, read]}}),
            _ => json!({"kv": {"read": [read], "write": [write]}}),
        };
        let (user_path, role_path) = (format!("users/{user}"), format!("roles/{role}"));
        let (user_path, role_path) = (user_path.as_str(), role_path.as_str());
        let with = |method, path| Request { method, content_type: None, ..auth(path, "") };
        match self.rng.below(24) {
            0 | 1 => auth(user_path, json!({"user": user, "password": password})),
            2 => auth(user_path, json!({"user": user, "password": password, "roles": [role, "one"]})),
            3..6 => auth(user_path, json!({"user": user, change: [role]})),
            6 => auth(user_path, json!({"user": self.pick(USERS), "roles": [role], change: [role]})),
            7 => auth(role_path, json!({"role": role})),
            8 | 9 => auth(role_path, json!({"role": role, "permissions": rights})),
            10..13 => auth(role_path, json!({"role": role, change: rights})),
            13 => auth(role_path, json!({"role": self.pick(ROLES), "permissions": rights, change: rights})),
            14 => auth(self.pick(&[user_path, role_path]), self.pick(&["", "{", "{}", "[]", "null"])),
            15 => with("DELETE", self.pick(&[user_path, role_path])),
            16 => with(self.pick(&["GET", "PUT", "PUT", "DELETE"]), "enable"),
            17 | 18 => with(self.pick(METHODS), self.pick(&["users", "roles/", "users/a/b", "enable", "", user_path])),
            _ => with("GET", self.pick(&["users", "roles", user_path, role_path])),
        }
    }
}
