//! Tests `export --output-dir`, and that it reverses the import of a directory.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, TestRunner};

use super::{Shell, fill, on_quorate};

/// A temporary directory.
pub(super) struct Tree(tempfile::TempDir);

impl Tree {
    pub(super) fn with(files: &[(&str, &str)]) -> Self {
        let tree = Self(tempfile::tempdir().unwrap());
        files.iter().for_each(|(name, text)| tree.write(name, text));
        tree
    }

    pub(super) fn at(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    pub(super) fn write(&self, name: impl AsRef<Path>, bytes: impl AsRef<[u8]>) {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    /// Returns the bytes of each regular file, and `None` for everything else.
    fn contents(&self) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
        let mut found = BTreeMap::new();
        let mut directories = vec![self.0.path().to_owned()];
        while let Some(directory) = directories.pop() {
            for child in directory.read_dir().unwrap().map(Result::unwrap) {
                let (path, kind) = (child.path(), child.file_type().unwrap());
                let bytes = kind.is_file().then(|| fs::read(&path).unwrap());
                found.insert(path.strip_prefix(self.0.path()).unwrap().to_owned(), bytes);
                directories.extend(kind.is_dir().then_some(path));
            }
        }
        found
    }
}

/// Generates paths and contents. A name is often a file in one case, and a directory in the next.
fn any_files() -> impl Strategy<Value = Vec<(PathBuf, Vec<u8>)>> {
    let mut pieces: Vec<&[u8]> = vec![b"a", b"b", b"-", b" ", b".x", b"0", b"\n", b"\\", b"*", b"%2f", "日".as_bytes()];
    if cfg!(target_os = "linux") {
        pieces.extend([&b"A"[..], b"\xff", b"\xc3"]);
    }
    let name = prop_oneof![Just(vec![&b"a"[..]]), vec(select(pieces), 1..3)].prop_map(|pieces| pieces.concat());
    let path = vec(name, 1..4).prop_map(|names| PathBuf::from(OsStr::from_bytes(&names.join(&b'/'))));
    let texts: Vec<&[u8]> = vec![b"", b"\xef\xbb\xbfa: 1\r\n", b"\xff\xfea\0", b"line\n"];
    let bytes = prop_oneof![select(texts).prop_map(<[u8]>::to_vec), vec(any::<u8>(), 0..200)];
    vec((path, bytes), 1..30).prop_map(|all| {
        let is_directory = |path: &PathBuf| all.iter().any(|(other, _)| other != path && other.starts_with(path));
        all.iter().filter(|(path, _)| !is_directory(path)).cloned().collect()
    })
}

/// Each case replaces the keys and the files of the previous one, so both kinds of `--prune` are checked too.
pub(super) fn any_directory_survives_an_import_and_an_export(shell: Shell) {
    let copy = Tree::with(&[]);
    let is_atomic = Cell::new(false);
    let config = Config { cases: 12, max_shrink_iters: 100, failure_persistence: None, ..Config::default() };
    let result = TestRunner::new(config).run(&any_files(), |files| {
        let original = Tree::with(&[]);
        files.iter().for_each(|(path, bytes)| original.write(path, bytes));
        let limit = if is_atomic.replace(!is_atomic.get()) { 128 } else { 4 };
        let flags = "--hidden --prune --yes";
        shell.ok(&format!("import {} --dest-prefix=a/ {flags} --max-txn-ops={limit}", original.at("")));
        shell.ok(&format!("export a/ --output-dir={} {flags}", copy.at("")));
        prop_assert_eq!(copy.contents(), original.contents());
        Ok(())
    });
    result.unwrap();
}

#[test]
fn a_key_that_cannot_be_a_file_fails_the_export_before_any_write() {
    let scenario = |shell: Shell| {
        let tree = Tree::with(&[("outside/file", "safe"), ("out/file", "mine"), ("out/directory/.file", "mine")]);
        symlink("../outside", tree.at("out/linked")).unwrap();
        symlink("../outside/file", tree.at("out/link")).unwrap();
        symlink("../outside/new", tree.at("out/dangling")).unwrap();
        let before = tree.contents();
        let absolute = tree.at("outside/file");
        let long = "x".repeat(256);
        let deep = "x/".repeat(32) + "x";
        let cases = [
            ("../outside/file", "\"..\" is reserved"),
            ("x/./y", "\".\" is reserved"),
            (".Git/config", "\".Git\" is reserved"),
            (absolute.as_str(), "an empty name"),
            ("", "an empty name"),
            ("x/", "an empty name"),
            ("x\0", "a zero byte"),
            (long.as_str(), "more than 255 bytes"),
            (deep.as_str(), "more than 32 levels"),
            (".env", "add --hidden"),
            ("!/below", "/!\" needs a file"),
            ("linked/file", "is a link"),
            ("link", "is a link"),
            ("dangling", "is a link"),
            ("directory", "a directory with hidden files"),
        ];
        let keys = cases.iter().enumerate().flat_map(|(at, (key, _))| ["!", "!.", *key].map(|it| format!("{at}/{it}")));
        fill(shell, keys.map(|key| (key, "value")));
        for (at, (key, expected)) in cases.iter().enumerate() {
            shell.fails(&format!("export {at}/ --output-dir={} --prune --yes", tree.at("out")), 1, expected);
            assert_eq!(tree.contents(), before, "{key}");
        }
    };
    on_quorate(scenario, &[]);
}

#[test]
fn existing_files_are_replaced_and_deleted_only_on_request() {
    let scenario = |shell: Shell| {
        let tree = Tree::with(&[("out/run.sh", "old"), ("out/stale/file", "old"), ("out/.git/HEAD", "x")]);
        tree.write("out/.gitignore", "x");
        tree.write("outside/file", "safe");
        symlink("../outside", tree.at("out/link")).unwrap();
        fs::hard_link(tree.at("out/run.sh"), tree.at("outside/twin")).unwrap();
        fs::set_permissions(tree.at("out/run.sh"), Permissions::from_mode(0o755)).unwrap();
        shell.ok("put a/run.sh new; put a/db/password secret; put a/lock held --ttl=600");
        let export = format!("export a/ --output-dir={}", tree.at("out"));
        let before = tree.contents();
        shell.fails(&export, 1, "replace 1 file (run.sh). To allow that, add --overwrite");
        shell.fails(&format!("{export} --prune"), 1, "deletes 2 files (link, stale/file)");
        shell.fails(&format!("{} --prune --yes", export.replace("export a/", "export b/")), 1, "without keys");
        shell.fails(&export.replace("export a/", "export a"), 128, "ends with a slash");
        let plan =
            "create     db/password\noverwrite  run.sh\ndelete     link\ndelete     stale/file\nPlan: 2 to write";
        assert!(shell.ok(&format!("{export} --prune --dry-run")).starts_with(plan));
        shell.fails("export a/ --prune", 128, "needs --output-dir");
        assert_eq!(tree.contents(), before);

        assert!(shell.run(&format!("{export} --overwrite")).2.contains("keeping 2 files (link, stale/file)"));
        let mode = |name| fs::metadata(tree.at(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(["out/run.sh", "out/db", "out/db/password"].map(mode), [0o755, 0o700, 0o600]);
        shell.ok(&format!("{export}; {export} --prune --yes"));
        let expected = Tree::with(&[
            ("out/.git/HEAD", "x"),
            ("out/.gitignore", "x"),
            ("out/db/password", "secret"),
            ("out/run.sh", "new"),
            ("outside/file", "safe"),
            ("outside/twin", "old"),
        ]);
        assert_eq!(tree.contents(), expected.contents());

        fs::create_dir_all(tree.at("out/db/empty/too")).unwrap();
        shell.ok("del a/ --prefix; put a/db file; put a/run.sh/below directory");
        shell.fails(&format!("{export} --overwrite"), 1, "is a directory. Add --prune");
        shell.ok(&format!("{export} --prune --yes"));
        let read = |name| fs::read_to_string(tree.at(name)).unwrap();
        assert_eq!(["out/db", "out/run.sh/below"].map(read), ["file", "directory"]);
    };
    on_quorate(scenario, &[]);
}
