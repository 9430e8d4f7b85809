//! Runs `quorate --check-config`, and prints its result.

use std::process::ExitCode;

use quorate_doctor::flags::risk;

use super::failure::Failure;
use crate::config::MemberConfig;
use crate::launch::check_config;
use crate::telemetry::logging::LogOutput;
use crate::terminal::{escape, print, print_error};

/// Checks `config`, whose flags have passed the parser.
pub(super) fn run(config: &MemberConfig) -> ExitCode {
    config.warnings.iter().for_each(|warning| print_error(format_args!("Warning: {}", escape(warning))));
    for problem in config.flags.0.iter().filter_map(|listed| risk(&listed.flag)) {
        print_error(format_args!("Warning: the member {problem}"));
    }
    match check(config) {
        Ok(warnings) => {
            warnings.iter().for_each(|warning| print_error(format_args!("Warning: {}", escape(warning))));
            print(format_args!("The configuration of member {} is valid.", escape(&config.name)));
            let data = if config.is_initialized() { "holds a member" } else { "holds no member yet" };
            print(format_args!("Its data directory {} {data}.", escape(&config.data_dir.to_string_lossy())));
            print("No port was opened, and no peer or archive was contacted.");
            ExitCode::SUCCESS
        }
        Err(failure) => {
            failure.print();
            ExitCode::FAILURE
        }
    }
}

fn check(config: &MemberConfig) -> Result<Vec<String>, Box<Failure>> {
    let outputs = config.log_outputs.iter().try_for_each(LogOutput::probe);
    outputs.map_err(|error| Failure::new("cannot use --log-outputs", &error))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new("cannot start threads", &error))?;
    let _context = runtime.enter();
    Ok(check_config(config).map_err(|error| Failure::of_launch(config, &error))?)
}
