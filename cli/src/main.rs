//! The `quoratectl` binary. When it is started under the name `etcdctl` or `etcdutl`, it behaves as that program.

use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use quorate_cli::session::guard;
use quorate_system::argv;

/// etcdctl's exit code for invalid arguments.
const BAD_ARGS: u8 = 128;

fn main() -> ExitCode {
    quorate_system::commit::set(option_env!("QUORATE_COMMIT"), env!("CARGO_MANIFEST_DIR"));
    let mut args = std::env::args_os();
    let program = args.next().unwrap_or_default().to_string_lossy().into_owned();
    let name = program.rsplit('/').next().filter(|name| !name.is_empty()).unwrap_or("quoratectl").to_owned();
    if guard::NAMES.contains(&name.as_str()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        // The guard prints nothing, because `lock` reports its failure.
        let result = runtime.and_then(|runtime| runtime.block_on(guard::run(&name, &Vec::from_iter(args))));
        return if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let args = args.map(OsStringExt::into_vec).collect();
    let mut vars = match argv::variables(std::env::vars_os(), "ETCDCTL_") {
        Ok(vars) => vars,
        Err(error) => {
            eprintln!("Error: {error}");
            return ExitCode::from(BAD_ARGS);
        }
    };
    vars.extend(
        quorate_cli::CONTEXT_VARIABLES.iter().filter_map(|&name| Some((name.to_owned(), std::env::var(name).ok()?))),
    );
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("Error: {error}");
            return ExitCode::FAILURE;
        }
    };
    let code = runtime.block_on(quorate_cli::dispatch::run(&name, args, vars));
    // Do not wait for blocking threads, because a read from stdin cannot be interrupted.
    runtime.shutdown_background();
    ExitCode::from(code)
}
