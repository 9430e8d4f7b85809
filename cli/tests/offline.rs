//! Runs quoratectl as `etcdutl` or `etcdctl` on files that are not etcd's, and checks its output, its exit code and the
//! files that it leaves behind.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use quorate_launcher::programs;

/// Runs `line` in `folder`: the exit code, and what is printed on stderr.
fn run(folder: &Path, line: &str) -> (i32, String) {
    let words: Vec<&str> = line.split(' ').collect();
    let output =
        programs::command(folder.join("bin").join(words[0])).args(&words[1..]).current_dir(folder).output().unwrap();
    assert!(output.stdout.is_empty(), "{line}");
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn files_that_are_no_backups_are_refused_and_left_as_they_are() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    fs::create_dir(path("bin")).unwrap();
    for name in ["etcdutl", "etcdctl"] {
        symlink(env!("CARGO_BIN_EXE_quoratectl"), path("bin").join(name)).unwrap();
    }
    fs::write(path("empty"), "").unwrap();
    fs::write(path("text"), "hello\n").unwrap();
    fs::create_dir_all(path("full/member/snap")).unwrap();
    fs::write(path("full/member/snap/db"), "hello\n").unwrap();
    let missing = "no such file or directory";
    let cases = [
        ("etcdutl snapshot status none", 1, "Error: stat none: no such file or directory\n"),
        ("etcdctl snapshot status text", 1, "Error: invalid database: the file has only 6 bytes\n"),
        ("etcdutl snapshot status empty", 1, "Error: invalid database"),
        ("etcdutl snapshot status", 128, "Error: snapshot status requires exactly one argument\n"),
        ("etcdutl snapshot restore none --data-dir new", 1, "Error: open none: no such file or directory\n"),
        ("etcdutl snapshot restore text --data-dir new --wal-dir log", 1, "Error: snapshot missing hash"),
        (
            "etcdutl snapshot restore text --data-dir full",
            1,
            "Error: data-dir \"full\" not empty or could not be read\n",
        ),
        (
            "etcdutl snapshot restore text --bump-revision -1",
            1,
            "Error: invalid argument \"-1\" for \"--bump-revision\"",
        ),
        ("etcdutl hashkv none", 1, "Error: stat none: no such file or directory\n"),
        ("etcdutl hashkv", 1, "Error: accepts 1 arg(s), received 0\nUsage:\n  etcdutl hashkv"),
        ("etcdutl defrag", 1, "Error: required flag(s) \"data-dir\" not set\nUsage:\n  etcdutl defrag"),
        (
            "etcdutl defrag --data-dir none",
            1,
            "Error: Failed to defragment etcd data[none] (stat none/member/snap/db: ",
        ),
        ("etcdctl defrag --data-dir full", 1, "Error: Failed to defragment etcd data[full] (invalid database"),
        ("etcdutl migrate --data-dir full", 1, "Error: required flag(s) \"target-version\" not set\n"),
        ("etcdutl migrate --data-dir full --target-version 3.4", 128, "Error: target version \"3.4\" not supported."),
        ("etcdutl migrate --data-dir full --target-version 3.6", 1, "Error: invalid database"),
        (
            "etcdutl get a",
            1,
            "Error: unknown command \"get\" for \"etcdutl\"\nRun 'etcdutl --help' for usage.\nError: ",
        ),
    ];
    for (line, code, text) in cases {
        let (found, stderr) = run(folder.path(), line);
        let stderr: String = stderr.split_inclusive('\n').filter(|line| !line.contains("\tinfo\t")).collect();
        assert!(found == code && stderr.starts_with(text), "{line}\n{found}: {stderr}");
    }
    assert!(run(folder.path(), "etcdutl defrag --data-dir none").1.contains(missing));
    let (_, usage) = run(folder.path(), "etcdutl hashkv");
    assert!(usage.ends_with("\n\nError: accepts 1 arg(s), received 0\n"), "{usage}");
    let mut names: Vec<_> = fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["bin", "empty", "full", "text"]);
    assert_eq!(fs::read(path("full/member/snap/db")).unwrap(), b"hello\n");
    assert_eq!(fs::read_dir(path("full/member/snap")).unwrap().count(), 1);
}
