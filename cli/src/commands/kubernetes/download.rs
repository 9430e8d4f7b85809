//! `kubernetes download`: copies a backup out of a pod. `kubectl cp` cannot do that, because the image has no `tar`.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;

use quorate_storage::snapshot_file::DiskFile;

use super::failure_at;
use crate::failure::{Failure, Result};
use crate::line::Context;
use crate::print::private_stdout;

/// `kubernetes download`.
pub(in crate::commands) fn download(context: &Context) -> Result<()> {
    let path = Path::new(context.only_argument("kubernetes download expects one argument <filename>")?);
    let mut stdout = private_stdout();
    if stdout.is_terminal() {
        return Err(Failure::bad_args("redirect the output to a file, and do not pass --tty to kubectl exec"));
    }
    DiskFile::open_checked(path).map_err(|error| Failure::error(error.to_string()))?;
    let mut file = File::open(path).map_err(failure_at(path))?;
    let copied = io::copy(&mut file, &mut stdout).and_then(|_| stdout.flush());
    copied.map_err(|error| Failure::error(format!("cannot copy {} to the standard output: {error}", path.display())))
}
