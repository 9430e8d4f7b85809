//! Runs a command that a container engine has appended to the image's entry point.
//!
//! etcd's image has no entry point, so Compose files write `command: etcd --name a`. The entry point of Quorate's image
//! is the server, which therefore receives `etcd` as its first argument.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use crate::terminal::print_error;

/// If the first argument names one of the image's programs, replaces this process with that program. Returns an exit
/// code if that fails, and `None` for any other argument.
pub fn run() -> Option<ExitCode> {
    let mut args = env::args_os().skip(1);
    // A flag can end in a program's name too, as `--data-dir=/var/lib/etcd` does.
    let name = args.next().filter(|name| !name.as_encoded_bytes().starts_with(b"-"))?;
    let program = match Path::new(&name).file_name()?.to_str()? {
        "etcd" | "quorate" => env::current_exe(),
        "etcdctl" | "etcdutl" | "quoratectl" => env::current_exe().map(|server| server.with_file_name("quoratectl")),
        _ => return None,
    };
    match program {
        Ok(program) => {
            let error = Command::new(&program).arg0(&name).args(args).exec();
            print_error(format_args!("cannot run {}: {error}", program.display()));
        }
        Err(error) => print_error(format_args!("cannot find the program for {}: {error}", name.display())),
    }
    Some(ExitCode::FAILURE)
}
