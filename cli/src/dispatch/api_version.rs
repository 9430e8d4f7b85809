//! Decides whether a command line runs as a v2 or a v3 command when `ETCDCTL_API=2` is set.
//!
//! A line that follows the usage of a v2 command is a v2 command. Any other line that works in v3 is a v3 command,
//! because scripts written for releases that ignored the variable must keep working. A line that works in neither
//! version gets the error of the version that recognizes its command.

use std::collections::BTreeMap;

use crate::flags::{Args, Word};
use crate::global::HELP_FLAG;
use crate::line::Program;
use crate::line::find::{Found, lookup};
use crate::v2::{self, GROUPS, Misuse, Parsed};

/// The API version that a command line uses.
#[derive(Debug)]
pub(super) enum Route {
    V2 {
        parsed: Parsed,
        /// Whether the line can run as a v3 command if the server does not serve v2.
        works_in_v3: bool,
    },
    V3,
}

/// Chooses the API version for the command line `raw`.
pub(super) fn route(program: &Program, raw: &[Word], vars: &BTreeMap<String, String>) -> Route {
    // The shell completion scripts call hidden v3 commands.
    if raw.first().is_some_and(|word| word.starts_with(b"__complete")) {
        return Route::V3;
    }
    // `ls` was a v2 command first, and scripts would misread the output of v3's.
    let is_ls = |found: &Found| matches!(found, Found::Command(command) if command.name == "ls");
    let v3 = lookup(program, raw.to_vec()).ok().filter(|(found, _)| !is_ls(found));
    let works_in_v3 = v3.as_ref().is_some_and(|(found, rest)| {
        let args =
            Args::parse(found.flags(program.tool).iter().chain(program.global_flags()).chain([&HELP_FLAG]), rest);
        args.is_ok_and(|args| match found {
            Found::Command(command) => args.bool("help") || has_v3_arguments(command.name, &args, vars),
            Found::Group(_) | Found::Nothing => true,
        })
    });
    let parsed = v2::parse(raw);
    let is_v3 = match &parsed {
        Parsed::Help(_) | Parsed::Version => false,
        Parsed::Line(line) => works_in_v3 && !line.follows_usage(),
        Parsed::Misuse(Misuse { topic: "", .. }) => {
            works_in_v3 || matches!(v3, Some((Found::Command(_) | Found::Group(_), _)))
        }
        Parsed::Misuse(Misuse { topic, .. }) if GROUPS.contains(topic) => matches!(v3, Some((Found::Command(_), _))),
        Parsed::Misuse(_) => works_in_v3,
    };
    if is_v3 { Route::V3 } else { Route::V2 { parsed, works_in_v3 } }
}

/// Whether the v3 command `name` has the arguments that it needs. Only commands that a v2 name can select are checked.
/// For example, `user grant` is also an abbreviation of v3's `user grant-role`.
fn has_v3_arguments(name: &str, args: &Args, vars: &BTreeMap<String, String>) -> bool {
    let count = args.words().len();
    match name {
        "auth disable" | "auth enable" | "role list" | "user list" => count == 0,
        "get" => count >= 1,
        "member add" | "member update" => args.is_given("peer-urls"),
        "member remove" | "role add" | "role get" | "user add" | "user get" | "user passwd" => count == 1,
        "role grant-permission" => count >= 3,
        "role revoke-permission" => count >= 2,
        "user grant-role" | "user revoke-role" => count == 2,
        "watch" => count >= 1 || args.bool("interactive") || vars.contains_key("ETCDCTL_WATCH_KEY"),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route_of(line: &str) -> Route {
        route(&crate::commands::program("quoratectl"), &crate::words::split(line.as_bytes()).unwrap(), &BTreeMap::new())
    }

    /// Checks the route of each of the `lines`, which are separated by semicolons.
    fn check(lines: &str, is_expected: impl Fn(&Route) -> bool) {
        for line in lines.split(';') {
            let route = route_of(line);
            assert!(is_expected(&route), "{line}: {route:?}");
        }
    }

    #[test]
    fn lines_that_work_only_in_v3_stay_v3() {
        let lines = "put a b; del a; txn; endpoint health; snapshot save f; version; doctor; lease; ge a; mem list; \
            get k --prefix; get --prefix k; get a b; -w json get a; get a -w json; get a --endpoints e:1; \
            --user u:p get a; watch a b; watch -i; watch a -- echo; watch a --rev=1; member list -w table; \
            member list x; member --endpoints e:1 list; member add m --peer-urls=http://e:1; member promote 1; \
            member update 1 --peer-urls=http://e:1; user get x --detail; user add x --no-password; user delete x; \
            user grant x r; role grant r read k; role revoke r k; auth status; help put; help member promote; \
            put --help; --help put; get --prefix --help; __complete ls";
        check(lines, |route| matches!(route, Route::V3));
        let vars = [("ETCDCTL_WATCH_KEY".to_owned(), "k".to_owned())].into();
        assert!(matches!(route(&crate::commands::program("etcdctl"), &[b"watch".to_vec()], &vars), Route::V3));
    }

    #[test]
    fn the_example_of_every_v3_command_can_still_run_as_v3() {
        for command in
            crate::commands::program("quoratectl").commands().filter(|command| !["help", "ls"].contains(&command.name))
        {
            check(command.example, |route| matches!(route, Route::V3 | Route::V2 { works_in_v3: true, .. }));
        }
    }

    #[test]
    fn lines_that_are_valid_in_both_versions_are_v2_with_a_fallback() {
        let lines = "get k; get -- -k; --endpoints e:1 --debug get k; watch k; member list; member remove 1; \
            user add u:p; user list; user passwd u; role get r; auth enable";
        check(lines, |route| matches!(route, Route::V2 { parsed: Parsed::Line(_), works_in_v3: true }));
    }

    #[test]
    fn lines_that_do_not_work_in_v3_have_no_fallback() {
        let lines = "ls; set k -1; set a b c; get k -q; -o json get k; --no-sync member list; watch -r k; \
            member add m http://e:1; user grant u --roles r; role grant r --path /a --rw; backup --data-dir d; \
            get; watch; user add; user list x";
        check(lines, |route| matches!(route, Route::V2 { parsed: Parsed::Line(_), works_in_v3: false }));
    }

    #[test]
    fn errors_and_help_come_from_the_version_that_has_the_command() {
        check("put; put --nonsense; -o json put a b; user delete", |route| matches!(route, Route::V3));
        let misuses = "nonsense; --nonsense; -w json ls; ls --nonsense; set k v --ttl x; member nonsense";
        check(misuses, |route| matches!(route, Route::V2 { parsed: Parsed::Misuse(_), .. }));
        let help = "; --help; help; help ls; get -h; member; help member add; member help add";
        check(help, |route| matches!(route, Route::V2 { parsed: Parsed::Help(_), .. }));
    }
}
