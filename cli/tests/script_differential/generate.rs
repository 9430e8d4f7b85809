//! Seeded scripts with the quotes, escapes, encodings and mistakes that people write.

use quorate_core::rng::Rng;

/// The key of the watch that ends every script of `watch -i`.
pub(super) const LAST_KEY: &str = "the-last-key";

pub(super) struct Script {
    pub(super) text: Vec<u8>,
    /// Whether the script has a mistake because of which etcdctl would silently drop or replace part of it.
    pub(super) is_lossy: bool,
}

/// Parts of words that are valid with any quoting. The spaces are not ASCII, so they do not end a word.
const PLAIN: &[&str] =
    &["a", "key", "/x/", "0", "é", "日本", "(", ")", "=", "$v", "{}", "a\u{a0}b", "a\u{3000}b", "“q”", "a\x0bb"];
const ESCAPES: &[&str] =
    &[r"\n", r"\\", r#"\""#, r"\x00", r"\xff", r"\377", r"\u00e9", r"\U0001f600", r"\a", " ", "\t", "\r", "'"];
const BAD_ESCAPES: &[&str] = &[r"\j", r"\d+", r"\'", r"\xz1", r"\400", r"\ud800", r"\Users", r"\ ", r"\0z", r"\/"];

const PUT_FLAGS: &[&str] = &["--prev-kv", "--lease=1f", "--lease 7", "--ignore-lease", "--prev-kv=false", "--lease=-1"];
const DEL_FLAGS: &[&str] = &["--prefix", "--from-key", "--prev-kv", "--prefix=0"];
const GET_FLAGS: &[&str] = &[
    "--prefix",
    "--from-key",
    "--limit=2",
    "--limit 0x10",
    "--limit=-1",
    "--rev=3",
    "--rev=-3",
    "--rev=010",
    "--keys-only",
    "--count-only",
    "--order=descend",
    "--order ASCEND",
    "--sort-by=modify",
    "--sort-by KEY",
    "--consistency=s",
    "--min-mod-rev=5",
    "--max-mod-rev=4",
    "--max-mod-rev=-1",
    "--min-create-rev=-2",
    "--max-create-rev=1_0",
    "--print-value-only",
    "--stream",
];
const WATCH_FLAGS: &[&str] =
    &["--prefix", "--prev-kv", "--rev=2", "--rev 0x10", "--progress-notify", "--prefix=F", "-i"];
const BAD_FLAGS: &[&str] =
    &["--nonsense", "-x", "--rev=x", "--lease=z", "--order=up", "--prev-kv=yes", "---", "--hex", "--consistency=x"];

struct Writer {
    rng: Rng,
    script: Script,
    newline: &'static str,
}

/// A script for `txn`.
pub(super) fn txn(seed: u64) -> Script {
    let mut writer = Writer::new(seed);
    for line in [Writer::comparison, Writer::request, Writer::request] {
        for _ in 0..writer.rng.below(3) {
            writer.line(line);
        }
        writer.line(|_| {});
    }
    match writer.rng.below(30) {
        0 => drop(writer.script.text.pop()),
        1 => writer.add("\n \n"),
        2 => writer.add_lossy("put after end\n"),
        _ => {}
    }
    writer.script
}

/// A script for `watch -i`.
pub(super) fn watches(seed: u64) -> Script {
    let mut writer = Writer::new(seed);
    for _ in 0..=writer.rng.below(4) {
        writer.line(Writer::watch);
    }
    writer.add(format!("watch {LAST_KEY}\n"));
    writer.script
}

impl Writer {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let newline = if rng.chance(1, 4) { "\r\n" } else { "\n" };
        Self { rng, script: Script { text: Vec::new(), is_lossy: false }, newline }
    }

    fn add(&mut self, text: impl AsRef<[u8]>) {
        self.script.text.extend(text.as_ref());
    }

    fn add_lossy(&mut self, text: impl AsRef<[u8]>) {
        self.script.is_lossy = true;
        self.add(text);
    }

    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        choices[self.rng.below(choices.len() as u64) as usize]
    }

    fn add_one(&mut self, choices: &[&'static str]) {
        let choice = self.pick(choices);
        self.add(choice);
    }

    /// Adds one of the `usual` texts, and rarely one of the `odd` ones.
    fn add_mostly(&mut self, usual: &[&'static str], odd: &[&'static str]) {
        let choices = if self.is_mistake() { odd } else { usual };
        self.add_one(choices);
    }

    fn is_mistake(&mut self) -> bool {
        self.rng.chance(1, 40)
    }

    fn space(&mut self) {
        self.add_one(&[" ", " ", " ", "  ", "\t", " \x0c"]);
    }

    fn line(&mut self, write: fn(&mut Self)) {
        self.add_one(&["", "", "", "  ", "\t"]);
        write(self);
        self.add_one(&["", "", "", " "]);
        self.add(self.newline);
    }

    fn double_quoted(&mut self) {
        self.add("\"");
        for _ in 0..self.rng.below(4) {
            match self.rng.below(100) {
                0 => self.add_lossy(b"caf\xe9"),
                1..5 => self.add_one(BAD_ESCAPES),
                5..50 => self.add_one(ESCAPES),
                _ => self.add_one(PLAIN),
            }
        }
        self.add("\"");
    }

    fn word(&mut self) {
        self.space();
        let (quote, special): (_, &[_]) = match self.rng.below(3) {
            0 => return self.double_quoted(),
            1 => ("'", &[" ", "\\", "\"", r"\n", ""]),
            _ => ("", &["\\", "\"", "'", r"\n", "`", "-", "#"]),
        };
        self.add(quote);
        self.add_one(PLAIN);
        match self.rng.below(6) {
            0 => self.add(b"\xe9"),
            1 | 2 => self.add_one(special),
            _ => {}
        }
        self.add(quote);
    }

    fn flags(&mut self, flags: &[&'static str]) {
        while self.rng.chance(1, 3) {
            self.space();
            self.add_mostly(flags, BAD_FLAGS);
        }
    }

    /// Adds `count` arguments between flags.
    fn arguments(&mut self, count: u64, flags: &[&'static str]) {
        self.flags(flags);
        for _ in 0..count {
            self.word();
        }
        self.flags(flags);
        if count == 2 && self.is_mistake() {
            self.add_lossy(" extra words");
        } else if self.is_mistake() {
            let unclosed = self.pick(&[" \"open", " 'open", r#" "C:\""#]);
            self.add_lossy(unclosed);
        }
    }

    fn comparison(&mut self) {
        // etcdctl crashes on `lease` and on an unknown operator.
        let is_value = self.rng.chance(1, 2);
        let targets = if is_value { &["val", "value"][..] } else { &["ver", "version", "c", "create", "m", "mod"] };
        self.add_mostly(targets, &["", "MOD", "mod ", "# mod"]);
        self.add_mostly(&["(", "(", "( "], &["", "(("]);
        match self.rng.below(20) {
            0 => self.add_one(&["k", "'k'"]),
            1..4 => self.add_one(&["`k`", r"`a\n`", "`a\rb`", "``"]),
            _ => self.double_quoted(),
        }
        self.add_mostly(&[") ", ")\t", ")  ", ")\u{a0}"], &[")", " ) ", " "]);
        self.add_one(&["=", "!=", "<", ">"]);
        self.space();
        match is_value {
            true => self.double_quoted(),
            false => self.add_mostly(
                &[r#""0""#, r#""12""#, r#""-1""#, r#""+3""#, r#""010""#, "`7`", r#""\x31""#],
                &["1", r#""""#, r#""0x1""#, r#"" 1""#, r#""1_0""#, r#""1.0""#, r#""9223372036854775808""#],
            ),
        }
        match self.rng.below(30) {
            0 => self.add_lossy(r#" && mod("b") = "0""#),
            1 => self.add_lossy(r#"inner":1}""#),
            2 => self.add(" # a comment"),
            _ => {}
        }
    }

    fn request(&mut self) {
        let count = if self.rng.chance(1, 4) { 2 } else { 1 };
        self.add_mostly(&[""], &["--prev-kv=true ", "--prev-kv=1 "]);
        match self.rng.below(3) {
            0 => {
                self.add_mostly(&["put", "put", "put", "p", "\"put\""], &["PUT", "set", "#"]);
                self.arguments(2, PUT_FLAGS);
            }
            1 => {
                self.add_mostly(&["get", "get", "get", "ge"], &["range", "gets"]);
                self.arguments(count, GET_FLAGS);
            }
            _ => {
                self.add_mostly(&["del", "del", "'del'", "d"], &["delete", "rm"]);
                // Without this flag, deleting a range waits for two seconds.
                self.add(" --range");
                self.arguments(count, DEL_FLAGS);
            }
        }
    }

    fn watch(&mut self) {
        if self.rng.chance(1, 6) {
            return self.add_one(&[
                "",
                "watch",
                "wat a",
                "get a",
                "progress",
                "watch -- echo",
                "watch a --",
                "watch --prefix",
            ]);
        }
        self.add_one(&["watch", "watch", "\"watch\""]);
        let count = if self.rng.chance(1, 4) { 2 } else { 1 };
        self.arguments(count, WATCH_FLAGS);
        if self.rng.chance(1, 8) {
            self.add(" -- echo --rev changed");
        }
    }
}
